//! Files to preheat. They are listed here, and only URLs that open one file each go to the cluster.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use d7y_command::files::Choice;
use d7y_origin::{Origin, TreeProtocol, origin_url};
use d7y_proto::file_from_wire;
use d7y_types::{FileRef, is_commit};

use crate::source::args::{Purpose, headers};
use crate::source::{self, Located, Source, pinned};

/// With signed URLs of 3 KiB they fit into the manager's 1 MiB.
pub const PER_JOB: usize = 256;
/// A store holds 16,384 tasks.
const MOST_FILES: usize = 4096;
/// A hub signs no URL for a gated model's files up to this size. They do not delay a rollout.
const MOST_SKIPPED_BYTES: u64 = 10 << 20;

pub struct File {
    pub reference: FileRef,
    pub located: Located,
}

/// The files of one source.
pub struct Listing {
    pub files: Vec<File>,
    /// The client that has asked their origin.
    pub origin: Origin,
    /// Their commit, digest or number, in words.
    pub version: String,
}

/// Harbor names an image by the URL of its manifest.
pub fn are_meant(name: &str) -> bool {
    name.contains("://")
        && !name.starts_with("oci://")
        && name.parse::<d7y_origin::image::ImageName>().is_err()
}

pub async fn of(url: &str, choice: &Choice) -> Result<Listing> {
    let config = choice.peer.config_for_downloads()?;
    let choice = Choice { purpose: Purpose::Preheat, ..choice.clone() };
    let (headers, choice) = (headers(&choice.header)?, &choice.resolve(&config));
    let (source, origin) = (Arc::new(Source::new(url, choice, headers)?), source::origin(&config)?);
    let mut listed = pinned::files(&source, url, choice).await?;
    listed.retain(|file| file.version.bytes > Some(0));
    ensure!(
        listed.len() <= MOST_FILES,
        "a preheat cannot have more than {MOST_FILES} files; select some with --include"
    );
    let mut files = Vec::new();
    for (found, download) in listed.iter().zip(pinned::admit_all(&source, &origin, &listed).await?) {
        let has_step = download.version.as_ref().is_some_and(|version| version.step.is_some());
        let why = if !download.headers.is_empty() {
            "it needs your credentials, which are not sent to other hosts"
        } else if has_step && download.digest.is_none() {
            "its origin forbids sharing it, by Cache-Control or Vary"
        } else {
            let file = source.wanted(found, &download, choice).file.context("it is not a file")?;
            files.push(File {
                reference: file_from_wire(file)?,
                located: Located::new(&source, found, download),
            });
            continue;
        };
        ensure!(
            found.version.bytes <= Some(MOST_SKIPPED_BYTES),
            "{:?} would stay cold, because {why}; leave it out with --exclude",
            found.path
        );
        eprintln!("d7y: skipping {:?}: {why}", found.path);
    }
    ensure!(!files.is_empty(), "none of the files can be preheated; for a private file, use a signed URL");
    // The URL of a hub's file names its commit.
    let is_at_hub = matches!(*source, Source::Hub(_) | Source::ModelScope(_));
    let commit = listed[0].name.split(['/', '=', '&']).find(|part| is_commit(part) && is_at_hub);
    let mut version = match (commit, files.as_slice()) {
        (Some(commit), _) => format!("commit {commit}"),
        (None, [only]) => only.reference.digest.map(|digest| digest.to_string()).unwrap_or_default(),
        (None, all) => format!("{} files", all.len()),
    };
    if files.len() < listed.len() {
        version = format!("{version}, without {} skipped file(s)", listed.len() - files.len());
    }
    Ok(Listing { files, origin, version: version.trim_start_matches(", ").to_owned() })
}

/// Without a login and a query, which may open the file.
pub fn shown(name: &str) -> String {
    // Behind a slash `@` begins a revision or a digest, but for a password that has one.
    let has_login = |rest: &str| {
        TreeProtocol::of(name).is_some() || rest.split('/').next().is_some_and(|host| host.contains('@'))
    };
    let name = match (origin_url(name), name.split_once("://")) {
        (Ok((url, _)), _) => url,
        (_, Some((scheme, rest))) if has_login(rest) => {
            format!("{scheme}://{}", rest.rsplit('@').next().unwrap_or_default())
        }
        _ => name.to_owned(),
    };
    name.split('?').next().unwrap_or_default().to_owned()
}
