//! What lies below a directory that an origin lists: pages of links, as nginx, Apache and others make them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use anyhow::{Result, bail};
use d7y_origin::{FileAccess, Origin};
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use html5gum::{Token, Tokenizer};
use percent_encoding::percent_decode_str;
use url::Url;

use super::download::Download;
use super::found::{Found, ListingSize};

const MOST_PAGE_BYTES: usize = 32 << 20;
/// Each costs two round trips.
const PAGES_AT_ONCE: usize = 8;

pub async fn files_below(directory: &Download, origin: &Origin) -> Result<Vec<Found>> {
    let (url, access) = directory.request()?;
    let mut top = Url::parse(&url)?;
    if !top.path().ends_with('/') {
        top.set_path(&format!("{}/", top.path()));
    }
    let (mut files, mut directories, mut seen) = (Vec::new(), vec![top.clone()], BTreeSet::new());
    let (mut reading, mut size) = (FuturesOrdered::new(), ListingSize::default());
    loop {
        while reading.len() < PAGES_AT_ONCE
            && let Some(directory) = directories.pop()
        {
            reading.push_back(links_at(directory, origin, &access));
        }
        let Some(links) = reading.next().await else { break };
        for link in links? {
            if !seen.insert(link.to_string()) {
                continue;
            }
            size.add(link.as_str())?;
            match link.path().ends_with('/') {
                true => directories.push(link),
                false => files.push(Found::new(link.to_string(), path_below(&top, &link))),
            }
        }
    }
    Ok(files)
}

async fn links_at(directory: Url, origin: &Origin, access: &FileAccess) -> Result<Vec<Url>> {
    let (mut stream, mut page) = (origin.open_url(directory.as_str(), access)?, Vec::new());
    while let Some(bytes) = stream.next().await {
        page.extend_from_slice(&bytes?);
        if page.len() > MOST_PAGE_BYTES {
            bail!("{directory} is no listing of a directory: it has more than {MOST_PAGE_BYTES} bytes");
        }
    }
    // Each repeats the directory's URL, however short it is in the page.
    let (mut size, mut seen) = (ListingSize::default(), BTreeSet::new());
    let new = links(&page, &directory).filter(|link| seen.insert(link.clone()));
    new.map(|link| size.add(link.as_str()).map(|()| link)).collect()
}

/// What a page links to that lies below it.
fn links(page: &[u8], directory: &Url) -> impl Iterator<Item = Url> {
    let tags = Tokenizer::new(page).filter_map(|token| match token {
        Ok(Token::StartTag(tag)) if tag.name.as_slice() == b"a" => Some(tag),
        _ => None,
    });
    tags.filter_map(|tag| {
        let target = tag.attributes.get(&b"href"[..])?;
        let mut link = directory.join(str::from_utf8(target).ok()?).ok()?;
        // Links that sort the page lead to itself.
        link.set_query(None);
        link.set_fragment(None);
        let is_below = link.as_str().len() > directory.as_str().len();
        (is_below && link.as_str().starts_with(directory.as_str())).then_some(link)
    })
}

fn path_below(top: &Url, file: &Url) -> PathBuf {
    let below = file.path().strip_prefix(top.path()).unwrap_or_default();
    below.split('/').filter(|part| !part.is_empty()).map(file_name).collect()
}

/// As the origin's disk has it, unless that can be no name here.
pub fn file_name(part: &str) -> OsString {
    let name: Vec<u8> = percent_decode_str(part).collect();
    let is_none = name.iter().any(|byte| matches!(byte, b'/' | 0)) || matches!(&name[..], b"." | b"..");
    if is_none { part.into() } else { OsString::from_vec(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Links as nginx, Apache, Python and Caddy write them, and some that lead elsewhere.
    #[test]
    fn only_what_is_below_is_taken_under_the_name_that_it_has() {
        let top = Url::parse("http://h:1/pub/").unwrap();
        let page = br#"<a href="../">../</a><a href="?C=N;O=D">Name</a><a href='a%20b.bin'>x</a>
            <A HREF="./sub/">sub</A><a href="/pub/c&amp;d">c</a><a href=/other/e>e</a><a href="http://h:2/pub/f">f</a>
            <a name="x"><a href="mailto:a@h"><!-- <a href="g"> --><a href="..%2f..%2fetc"><a href="sub/%2e%2e/%2e%2e/x">"#;
        let found: Vec<_> = links(page, &top).map(|link| path_below(&top, &link)).collect();
        assert_eq!(found, ["a b.bin", "sub", "c&d", "..%2f..%2fetc"].map(PathBuf::from));
    }
}
