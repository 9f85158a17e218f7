use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

/// The files of the work tree that git does not ignore, by their path from its root; those that are no text are empty.
pub struct Tree(BTreeMap<String, String>);

impl Tree {
    /// # Errors
    /// Without git, or outside a work tree.
    pub fn read(root: &Path) -> Result<Self> {
        let mut list = Command::new("git");
        list.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).current_dir(root);
        let listed = list.output().context("git ls-files")?;
        if !listed.status.success() {
            bail!("git ls-files: {}", String::from_utf8_lossy(&listed.stderr).trim());
        }
        let names = String::from_utf8(listed.stdout).context("a file's name is no UTF-8")?;
        let text = |name: &str| {
            Some((
                name.to_owned(),
                String::from_utf8(std::fs::read(root.join(name)).ok()?).unwrap_or_default(),
            ))
        };
        Ok(Self(names.split('\0').filter(|name| !name.is_empty()).filter_map(text).collect()))
    }

    #[cfg(test)]
    pub fn of(files: &[(&str, &str)]) -> Self {
        Self(files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect())
    }

    pub fn get(&self, path: &str) -> Option<&str> {
        self.0.get(path).map(String::as_str)
    }

    /// Whether it is a file, or a directory with one.
    pub fn has(&self, path: &str) -> bool {
        let directory = format!("{}/", path.trim_end_matches('/'));
        let after = self.0.range(directory.clone()..).next();
        self.0.contains_key(path) || after.is_some_and(|(name, _)| name.starts_with(&directory))
    }

    /// Each file's path and text.
    pub fn files(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(path, text)| (path.as_str(), text.as_str()))
    }

    pub fn with_extension<'a>(&'a self, extension: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.files()
            .filter(move |(path, _)| Path::new(path).extension().is_some_and(|found| found == extension))
    }
}

/// What stands between backticks, outside of fenced blocks.
pub fn backticked(text: &str) -> Vec<&str> {
    let mut fenced = false;
    let lines = text.lines().filter(move |line| {
        let fence = line.trim_start().starts_with("```");
        fenced ^= fence;
        !fenced && !fence
    });
    lines.flat_map(|line| line.split('`').skip(1).step_by(2)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backticks_are_read_by_line() {
        assert_eq!(backticked("a `b` c `d e`\n```\n`no`\n```\n`f`"), ["b", "d e", "f"]);
        assert_eq!(backticked("none"), Vec::<&str>::new());
    }

    #[test]
    fn a_directory_is_there_when_a_file_in_it_is() {
        let tree = Tree::of(&[("a/b.rs", ""), ("ab/c.rs", "")]);
        for (path, there) in [("a", true), ("a/", true), ("a/b.rs", true), ("a/c.rs", false), ("b", false)] {
            assert_eq!(tree.has(path), there, "{path}");
        }
    }
}
