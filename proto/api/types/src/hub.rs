//! Files that are named by their own URL at a model hub, at one commit (`docs/adr/0061`).

use crate::{Content, FileRef};

/// The hex digits of a commit, in Git's SHA-1 and SHA-256 formats.
const COMMIT_DIGITS: [usize; 2] = [40, 64];

/// True for a revision that is a whole commit id, and so never changes.
pub fn is_commit(revision: &str) -> bool {
    COMMIT_DIGITS.contains(&revision.len())
        && revision.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

impl FileRef {
    /// The endpoint of the file's hub. It is the tag, up to the fingerprint of a private file's headers.
    pub fn hub(&self) -> Option<&str> {
        self.tag.lines().next().filter(|tag| tag.contains("://"))
    }

    /// The repository's path and the commit, for a URL of the form `HUB/REPOSITORY/resolve/COMMIT/PATH`.
    pub fn commit_at_hub(&self) -> Option<(&str, &str)> {
        let path =
            self.url.strip_prefix(self.hub()?)?.strip_prefix('/').filter(|path| !path.contains('?'))?;
        let (repository, rest) = path.split_once("/resolve/")?;
        Some((repository, rest.split_once('/')?.0)).filter(|(_, commit)| is_commit(commit))
    }
}

impl Content {
    /// True for a name with which only a public file can be read: the hub's own URL at a commit, without headers.
    pub fn is_anonymous_at_hub(&self) -> bool {
        matches!(self, Self::File(file) if !file.is_private && file.commit_at_hub().is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_have_either_of_gits_formats() {
        let lengths: Vec<_> = (0..130).filter(|digits| is_commit(&"a".repeat(*digits))).collect();
        assert_eq!(lengths, [40, 64]);
        assert!(!is_commit(&"g".repeat(64)));
    }

    #[test]
    fn only_the_hubs_own_url_at_a_commit_is_anonymous() {
        let commit = "0a".repeat(20);
        for (url, tag, is_private, expected) in [
            (format!("https://hub/org/m/resolve/{commit}/a/b"), "https://hub", false, true),
            (format!("https://hub/org/m/resolve/{commit}/a"), "https://hub", true, false),
            (format!("https://hub/org/m/resolve/{commit}/a?signature=1"), "https://hub", false, false),
            (format!("https://hub.example/org/m/resolve/{commit}/a"), "https://hub", false, false),
            (format!("https://hub/org/m/resolve/{commit}/a"), "", false, false),
            ("https://hub/org/m/resolve/main/a".to_owned(), "https://hub", false, false),
        ] {
            let file = FileRef { tag: tag.into(), is_private, ..FileRef::new(url, Default::default()) };
            assert_eq!(Content::File(file.clone()).is_anonymous_at_hub(), expected, "{file:?}");
        }
    }
}
