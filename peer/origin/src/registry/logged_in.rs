use std::collections::HashSet;

use parking_lot::Mutex;

/// With so many, every repository counts as one of them.
const MAX_REPOSITORIES: usize = 4096;

/// The repositories, of whatever registry, for which credentials or a granted token were used. None is forgotten: what was read with a
/// token that has ended since is no more public for that.
#[derive(Debug, Default)]
pub struct LoggedIn(Mutex<HashSet<String>>);

impl LoggedIn {
    pub fn note(&self, repository: &str) {
        let mut repositories = self.0.lock();
        if repositories.len() < MAX_REPOSITORIES {
            repositories.insert(repository.to_owned());
        }
    }

    pub fn has(&self, repository: &str) -> bool {
        let repositories = self.0.lock();
        repositories.len() >= MAX_REPOSITORIES || repositories.contains(repository)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_crowd_of_repositories_makes_a_login_forgotten() {
        let logged_in = LoggedIn::default();
        logged_in.note("first");
        assert!(logged_in.has("first") && !logged_in.has("last"));
        (0..MAX_REPOSITORIES).for_each(|number| logged_in.note(&number.to_string()));
        logged_in.note("last");
        assert!(logged_in.has("first") && logged_in.has("last"));
        assert_eq!(logged_in.0.lock().len(), MAX_REPOSITORIES);
    }
}
