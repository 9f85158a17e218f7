//! Origins that have directories: `file://`, `hdfs://`, `ftp://` and `sftp://`.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use d7y_origin::{
    HDFS_TOKEN, HDFS_USER, Listed, ListedKind, Origin, OriginError, TreeFault, TreeProtocol, origin_url,
};
use d7y_proto::local::Header;
use globset::GlobSet;
use url::form_urlencoded::byte_serialize;

use super::args::{Choice, Hdfs};
use super::download::Download;
use super::found::{Found, ListingSize};

/// Some FTP servers list a link to a directory as the directory, also one that leads upwards. Their kernel would end that at 40, without
/// a word.
const MOST_DEPTH: usize = 32;

/// The file or directory that the user names. Its credentials are headers, which reach no other peer.
pub fn top(given: &str, choice: &Choice, mut headers: Vec<Header>) -> Result<Download> {
    let (url, login) = origin_url(given)?;
    headers.extend(match TreeProtocol::of(given) {
        Some(TreeProtocol::Sftp) => Some(super::ssh::lend(given)?),
        _ => login.map(|value| Header { name: "Authorization".into(), value }),
    });
    let (path, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let slash = if is_directory(given) && !is_directory(path) { "/" } else { "" };
    let mut query = query.to_owned();
    if matches!(TreeProtocol::of(given), Some(TreeProtocol::WebHdfs(_))) {
        let Hdfs { hdfs_user: user, hdfs_delegation_token: token } = &choice.hdfs;
        let said = |flag: &Option<String>| flag.clone().filter(|value| !value.is_empty());
        headers.extend(said(token).map(|value| Header { name: HDFS_TOKEN.into(), value }));
        if let Some(user) = said(user).filter(|_| query.is_empty()) {
            query = format!("?{HDFS_USER}={}", byte_serialize(user.as_bytes()).collect::<String>());
        }
    }
    Ok(Download::new(format!("{path}{slash}{query}"), headers))
}

pub fn is_directory(url: &str) -> bool {
    url.split('?').next().is_some_and(|path| path.ends_with('/'))
}

/// With the links that lead to files; all else is left out with a line that says so.
pub async fn files_below(top: &Download, origin: &Origin, exclude: &GlobSet) -> Result<Vec<Found>> {
    let (url, access) = top.request()?;
    let (mut files, mut directories, mut seen) =
        (Vec::new(), vec![(url, PathBuf::new())], ListingSize::default());
    while let Some((directory, below)) = directories.pop() {
        ensure!(
            below.iter().count() <= MOST_DEPTH,
            "directories are nested more than {MOST_DEPTH} deep; check for a loop of symbolic links"
        );
        let entries = match origin.list_directory(&directory, &access).await {
            Err(error) if below.iter().next().is_some() => {
                return Err(error).context(format!("cannot list {below:?}, which --exclude can leave out"));
            }
            entries => entries?,
        };
        for Listed { url, name, kind } in entries {
            seen.add(&url)?;
            let path = below.join(name);
            match kind {
                ListedKind::Directory if exclude.is_match(&path) => {}
                ListedKind::Directory => directories.push((url, path)),
                ListedKind::File => files.push(Found::new(url, path)),
                ListedKind::Other => match origin.find_file(&url, &access).await {
                    Ok(_) => files.push(Found::new(url, path)),
                    Err(OriginError::Tree { fault: TreeFault::Absent | TreeFault::Denied, .. }) => {
                        notice!(
                            "d7y: skipping {path:?}: it is neither a file nor a link to a file that may be read"
                        );
                    }
                    Err(error) => return Err(error.into()),
                },
            }
        }
    }
    Ok(files)
}
