//! Which module of the peer daemon may use which. They share the engine, and otherwise do not depend on each other.

use super::sources::Tree;

const PEER: &str = "peer/src/";
/// The parts, each with those that it uses beside itself.
const ROOMS: &[(&str, &[&str])] = &[
    ("front", &[]),
    ("cluster", &[]),
    ("care", &[]),
    // Orders come over the session.
    ("jobs", &["cluster"]),
];
const TABLE: &str = "ROOMS in tools/xtask/src/tidy/rooms.rs";

pub fn check(tree: &Tree) -> Vec<String> {
    let files = tree.with_extension("rs").filter_map(|(path, text)| Some((path.strip_prefix(PEER)?, text)));
    files.flat_map(|(file, text)| upward(file, text)).collect()
}

fn upward(file: &str, text: &str) -> Vec<String> {
    let Some((room, allowed)) = file.split_once('/').and_then(|(room, _)| find(room)) else {
        return Vec::new();
    };
    let used = text.split("crate::").skip(1).filter_map(|rest| find(rest.split([':', ';', ' ']).next()?));
    let wrong = used.filter(|(other, _)| *other != room && !allowed.contains(other));
    wrong.map(|(other, _)| format!("{PEER}{file} uses `{other}`, which {room} may not ({TABLE})")).collect()
}

fn find(room: &str) -> Option<(&'static str, &'static [&'static str])> {
    ROOMS.iter().find(|(known, _)| *known == room).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrows_go_down() {
        let shared = "use crate::services::Services;\nuse crate::config::Config;\n";
        assert!(upward("front/local.rs", shared).is_empty() && upward("start.rs", shared).is_empty());
        assert_eq!(upward("care/load.rs", "use crate::front::local;\ncrate::care::x").len(), 1);
    }
}
