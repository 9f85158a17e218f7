//! The files of a preheat. Whoever asks has listed them and had their URLs signed, with credentials that stay with him.

use d7y_origin::file_url;
use d7y_types::{Content, FileRef, Sha256Digest};
use schemars::{Schema, SchemaGenerator, json_schema};
use serde_json::json;

use super::error::ApiError;

/// As many as a scheduler takes.
const MAX_FILES: usize = 1024;
/// Of a URL, as usual servers take them, and of each other word.
const MAX_URL_BYTES: usize = 8192;
const MAX_WORD_BYTES: usize = 2048;

/// Of a list of `FileRef`.
pub(super) fn schema(_: &mut SchemaGenerator) -> Schema {
    let (text, number) = (
        json!({ "type": "string" }),
        json!({ "type": ["integer", "null"], "minimum": 0, "format": "int64" }),
    );
    let step = json!({ "type": ["integer", "null"], "minimum": 0, "maximum": u64::MAX });
    let version = json!({ "entity_tag": text, "modified": text, "bytes": number, "step": step });
    let file = json!({
        "is_private": { "type": "boolean" },
        "is_proxied": { "type": "boolean" },
        "url": text,
        "ignored_parameters": { "type": "array", "items": text },
        "tag": text,
        "application": text,
        "title": text,
        "digest": { "type": ["string", "null"], "pattern": "^sha256:[0-9a-f]{64}$" },
        "version": { "type": "object", "properties": version },
    });
    json_schema!({ "type": "array", "items": { "type": "object", "properties": file, "required": ["url", "version"] } })
}

/// The name of all together, by which peers are chosen, and each as peers name it.
pub(super) fn tasks(files: &[FileRef]) -> Result<(String, Vec<Content>), ApiError> {
    if !(1..=MAX_FILES).contains(&files.len()) {
        return Err(ApiError::bad(format!(
            "args of type file need from 1 to {MAX_FILES} files; `d7y preheat URL` builds the list"
        )));
    }
    let tasks = files.iter().map(task).collect::<Option<Vec<_>>>();
    let tasks = tasks.ok_or_else(|| {
        ApiError::bad(
            "each file needs an http or https url without a login, a length, and a digest, entity tag, date or commit",
        )
    })?;
    Ok((Sha256Digest::of_fields(tasks.iter().map(|task| task.task().to_hex())).to_string(), tasks))
}

fn task(file: &FileRef) -> Option<Content> {
    let (url, None) = file_url(&file.url).ok()? else { return None };
    let FileRef { tag, application, title, version, digest, .. } = file;
    let is_short = url.len() <= MAX_URL_BYTES
        && [tag, application, title, &version.entity_tag, &version.modified]
            .iter()
            .all(|word| word.len() <= MAX_WORD_BYTES);
    let is_fixed =
        version.bytes > Some(0) && (digest.is_some() || version.is_named() || file.commit_at_hub().is_some());
    let ignored_parameters = FileRef::ignorable(&url, &file.ignored_parameters);
    (is_short && is_fixed && !file.is_private)
        .then(|| Content::File(FileRef { url, ignored_parameters, ..file.clone() }))
}

/// Without a query and a login: everybody sees it who sees jobs.
pub(super) fn shown(url: &str) -> String {
    let url = file_url(url).map_or_else(|_| url.to_owned(), |(url, _)| url);
    url.chars().take_while(|letter| *letter != '?').take(MAX_WORD_BYTES).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fixed_versions_at_plain_urls_are_taken() {
        let fixed = json!({ "bytes": 1, "entity_tag": "a" });
        for (url, version, expected) in [
            ("https://files.example/a", &fixed, true),
            ("https://user:secret@files.example/a", &fixed, false),
            ("file:///etc/shadow", &fixed, false),
            (&format!("https://files.example/{}", "a".repeat(MAX_URL_BYTES)), &fixed, false),
            ("https://files.example/a", &json!({ "bytes": 1 }), false),
            ("https://files.example/a", &json!({ "entity_tag": "a" }), false),
        ] {
            let file = serde_json::from_value(json!({ "url": url, "version": version })).unwrap();
            assert_eq!(tasks(&[file]).is_ok(), expected, "{url} {version}");
        }
        assert!(tasks(&[]).is_err());
        assert_eq!(shown("https://user:secret@files.example/a?token=1"), "https://files.example/a");
    }
}
