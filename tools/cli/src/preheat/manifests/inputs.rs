//! Reads the text that `-f` and `-k` name, as kubectl does: files, directories, patterns, URLs, standard input and kustomizations.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use d7y_origin::FileAccess;
use futures_util::StreamExt;
use walkdir::WalkDir;

use super::documents::{self, Document};
use crate::preheat::args::Args;
use crate::preheat::files::shown;
use crate::source::{self, typed};

const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
/// As for a file.
const MAX_URL_BYTES: usize = 64 << 20;

/// `skipped` counts the entries of directories that are not read.
///
/// Fails if an input has no document. A command that fails in a pipeline leaves an empty pipe or file, which other input must not hide.
pub async fn read(args: &Args, skipped: &mut usize) -> Result<Vec<Document>> {
    let mut documents = Vec::new();
    let mut add = |name: String, found: Vec<Document>| {
        ensure!(!found.is_empty(), "{name} has no manifests; check the command that produces them");
        documents.extend(found);
        Ok(())
    };
    for input in args.filename.iter().flat_map(|list| split(list)) {
        if let Some(url) = input.to_str().filter(|it| it.starts_with("http://") || it.starts_with("https://"))
        {
            let text = download(url, args).await.with_context(|| format!("cannot read {}", shown(url)))?;
            add(shown(url), documents::parse(&text, &shown(url))?)?;
            continue;
        }
        let is_kustomized = input.join("kustomization.yaml").exists();
        ensure!(!is_kustomized, "{} has a kustomization, which may replace images; use -k", input.display());
        let (is_recursive, mut found) = (args.subdirectories || args.choice.recursive, Vec::new());
        for path in expand(&input)? {
            for file in files(&path, is_recursive, skipped)? {
                found.extend(documents::parse(&typed::read(&file)?, &typed::name_of(&file))?);
            }
        }
        add(typed::name_of(&input), found)?;
    }
    if let Some(directory) = &args.kustomize {
        let built = Command::new("kubectl")
            .args(["kustomize", "--"])
            .arg(directory)
            .stderr(Stdio::inherit())
            .output();
        let (built, name) = (built.context("-k needs kubectl")?, directory.display().to_string());
        ensure!(built.status.success(), "`kubectl kustomize {name}` failed");
        add(name.clone(), documents::parse(&built.stdout, &name)?)?;
    }
    Ok(documents)
}

pub fn is_manifest(file: &Path) -> bool {
    file.is_file() && EXTENSIONS.iter().any(|it| file.extension() == Some(it.as_ref()))
}

fn split(list: &Path) -> Vec<PathBuf> {
    match list.to_str().filter(|_| !list.exists()) {
        Some(text) => text.split(',').map(PathBuf::from).collect(),
        None => vec![list.to_owned()],
    }
}

/// The paths that match a pattern such as `base/*.yaml`, or else the path itself.
fn expand(pattern: &Path) -> Result<Vec<PathBuf>> {
    let matching =
        pattern.to_str().filter(|_| !pattern.exists()).and_then(|it| glob::glob(&as_in_go(it)).ok());
    let found = matching.into_iter().flatten().collect::<Result<Vec<_>, _>>()?;
    Ok(if found.is_empty() { vec![pattern.to_owned()] } else { found })
}

/// kubectl's patterns negate with `^`, escape with a backslash, and have no `**`.
fn as_in_go(pattern: &str) -> String {
    let (mut translated, mut chars) = (String::new(), pattern.chars());
    while let Some(next) = chars.next() {
        match next {
            '\\' => translated.extend(chars.next().map(|it| glob::Pattern::escape(&it.to_string()))),
            '^' if translated.ends_with('[') => translated.push('!'),
            '*' if translated.ends_with('*') => {}
            _ => translated.push(next),
        }
    }
    translated
}

/// Does not follow links to directories, which may form a circle. Prints and counts what it skips.
fn files(path: &Path, is_recursive: bool, skipped: &mut usize) -> Result<Vec<PathBuf>, walkdir::Error> {
    if path == "-" || !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let tree = WalkDir::new(path).max_depth(if is_recursive { usize::MAX } else { 1 }).sort_by_file_name();
    let mut files = Vec::new();
    for entry in tree.min_depth(1) {
        let entry = entry?;
        // The kubelet keeps the files of a mounted ConfigMap in directories whose names begin with two dots.
        let is_read = (is_recursive && entry.file_type().is_dir())
            || entry.file_name().as_encoded_bytes().starts_with(b"..");
        if is_manifest(entry.path()) {
            files.push(entry.into_path());
        } else if !is_read {
            let why = match (entry.path().is_dir(), is_recursive) {
                (true, false) => "it is a directory, which only -R reads",
                (true, true) => "it is a link to a directory",
                (false, _) => "it is not a .yaml, .yml or .json file",
            };
            eprintln!("d7y: skipping {}: {why}", entry.path().display());
            *skipped += 1;
        }
    }
    Ok(files)
}

async fn download(url: &str, args: &Args) -> Result<Vec<u8>> {
    let origin = source::origin(&args.choice.peer.config_for_downloads()?)?;
    let (mut stream, mut text) = (origin.open_url(url, &FileAccess::default())?, Vec::new());
    while let Some(bytes) = stream.next().await {
        text.extend(bytes?);
        ensure!(text.len() <= MAX_URL_BYTES, "it is larger than {} MiB", MAX_URL_BYTES >> 20);
    }
    typed::decode(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_what_those_of_kubectl_match() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("base/deep")).unwrap();
        for file in ["app.yaml", "test.yaml", "[x].yaml", "base/a.yaml", "base/deep/b.yaml"] {
            std::fs::write(root.path().join(file), "").unwrap();
        }
        for (pattern, expected) in [
            ("[^t]*.yaml", &["[x].yaml", "app.yaml"][..]),
            ("**/*.yaml", &["base/a.yaml"]),
            ("t**.yaml", &["test.yaml"]),
            (r"\[x\].y?ml", &["[x].yaml"]),
        ] {
            let expected = Vec::from_iter(expected.iter().map(|file| root.path().join(file)));
            assert_eq!(expand(&root.path().join(pattern)).unwrap(), expected, "{pattern}");
        }
    }
}
