//! Splits files of YAML or JSON into documents, as kubectl does, and parses each within limits.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;
use serde_saphyr::{DuplicateKeyPolicy, NonFiniteFloatPolicy};

use crate::source::typed::{self, name_of};

/// The schemas of large CustomResourceDefinitions are about 40 levels deep. The JSON parser has its own limit of 128.
const MAX_DEPTH: usize = 100;
/// The keys and values of one YAML document. A `List` of 1,000 running pods has about half as many.
const MAX_NODES: usize = 2_000_000;
/// The keys and values that aliases repeat in one document. A few nested aliases could otherwise fill the memory.
const MAX_REPEATED: usize = 50_000;
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

/// Takes a document, and its place in the input, such as `document 2 of app.yaml`.
type Visit<'a> = dyn FnMut(&str, &Value) -> Result<()> + 'a;

/// Visits each document of a file, of a directory's files, or of standard input for `-`. Fails if there is none.
pub fn read(path: &Path, visit: &mut Visit<'_>) -> Result<()> {
    let mut count = 0_usize;
    for file in files(path).with_context(|| format!("cannot read {}", path.display()))? {
        parse(&typed::text(&file)?, &name_of(&file), &mut |place, document| {
            count += 1;
            visit(place, document)
        })?;
    }
    // A command that fails in a pipeline leaves an empty pipe or file, and other input must not hide that.
    ensure!(count > 0, "{} has no manifests; check the command that produces them", name_of(path));
    Ok(())
}

fn files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if path == Path::new("-") || !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files: Vec<_> =
        path.read_dir()?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<_>>()?;
    files.retain(|file| !file.is_dir() && EXTENSIONS.iter().any(|it| file.extension() == Some(it.as_ref())));
    files.sort();
    Ok(files)
}

fn parse(text: &str, file: &str, visit: &mut Visit<'_>) -> Result<()> {
    let mut number = 0_usize;
    for (lines_before, text) in split(text) {
        let place = |number| format!("document {number} of {file}");
        let documents = parse_part(&text, lines_before);
        for document in documents.with_context(|| format!("cannot parse {}", place(number + 1)))? {
            number += 1;
            ensure!(
                document.is_object() || document.is_array(),
                "{}, from line {}, is not a Kubernetes object",
                place(number),
                lines_before + 1
            );
            visit(&place(number), &document)?;
        }
    }
    Ok(())
}

/// The parts between the lines `---`, each with the number of lines before it. The limits apply to each part.
fn split(text: &str) -> Vec<(usize, String)> {
    let mut parts = vec![(0, String::new())];
    for (number, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
        // Concatenated files have a byte-order mark in the middle.
        let line = line.trim_start_matches('\u{feff}');
        let rest = line.strip_prefix("---").map(str::trim_start);
        if rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('#')) {
            parts.push((number, String::new()));
        } else if let Some((_, part)) = parts.last_mut() {
            // A directive is valid only before the `---` that this function removes.
            part.extend([if line.starts_with("%YAML") { "" } else { line }, "\n"]);
        }
    }
    parts
}

/// A part can have several documents, such as the objects that `jq` prints.
fn parse_part(text: &str, lines_before: usize) -> Result<Vec<Value>> {
    if text.trim_start().starts_with('{')
        && let Ok(documents) = serde_json::Deserializer::from_str(text).into_iter().collect()
    {
        return Ok(documents);
    }
    // The second attempt fails too, and its message counts lines from the beginning of the file.
    let parsed = parse_yaml(text).or_else(|_| parse_yaml(&("\n".repeat(lines_before) + text)));
    parsed.map_err(|error| match text.contains("{{") {
        true => anyhow!("{error}; if this is a template, render it first, for example with `helm template`"),
        false => anyhow!("{error}"),
    })
}

fn parse_yaml(text: &str) -> Result<Vec<Value>, String> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: MAX_DEPTH,
            max_nodes: MAX_NODES,
            max_events: 2 * MAX_NODES,
            enforce_alias_anchor_ratio: false,
        },
        alias_limits: serde_saphyr::alias_limits! { max_total_replayed_events: MAX_REPEATED },
        // Charts often repeat a label, and Helm accepts that.
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        // A label's value keeps its spelling.
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        underscored_numbers_as_strings: true,
        ignore_binary_tag_for_string: true,
        emit_comments: false,
        // The lines around an error may be those of a Secret.
        with_snippet: false,
    };
    serde_saphyr::from_multiple_with_options(text, options).map_err(|error| error.to_string())
}
