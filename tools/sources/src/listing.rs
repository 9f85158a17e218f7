//! Lists the files below an HTTP directory from its index pages, as nginx, Apache and others generate them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use d7y_origin::{FileAccess, Origin, OriginError, keeps_credentials};
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use globset::GlobSet;
use html5gum::emitters::callback::{CallbackEmitter, CallbackEvent};
use html5gum::{Span, Tokenizer};
use percent_encoding::{CONTROLS, percent_encode};
use url::Url;

use super::download::Download;
use super::found::{Found, ListingSize, file_name};
use super::limits::ListingBudget;

const MOST_PAGE_BYTES: usize = 32 << 20;
/// Each costs one or two round trips.
const LINKS_AT_ONCE: usize = 16;
/// A listing ends after so many pages in a row without an entry. Some servers link to a next page for ever.
const MOST_EMPTY_PAGES: usize = 3;
/// The query parameters with which Apache, nginx's fancyindex and Caddy sort or format a listing.
const SORT_PARAMETERS: [&str; 11] = ["C", "O", "F", "V", "N", "M", "S", "D", "sort", "order", "layout"];

/// A link with a query parameter that has one of these in its name must lead to a page.
const PAGING_WORDS: [&str; 4] = ["page", "offset", "marker", "cursor"];

/// Does not read the directories that `exclude` matches.
pub async fn files_below(
    directory: &Download,
    origin: &Origin,
    exclude: &GlobSet,
    budget: &ListingBudget,
) -> Result<Vec<Found>> {
    let (url, access) = directory.request()?;
    let site = Site { origin, access, budget };
    let asked = with_slash(Url::parse(&url)?);
    let first = site.top_page(&asked).await.map_err(|error| match error.downcast_ref::<OriginError>() {
        Some(OriginError::NoFile { .. }) => {
            error.context(format!("cannot list {} (-r needs a directory)", without_query(&asked)))
        }
        _ => error,
    })?;
    let (top, mut page) = (first.directory.clone(), Some(first));
    let (mut files, mut waiting, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    let (mut reading, mut size, mut pages) = (FuturesOrdered::new(), ListingSize::default(), BTreeSet::new());
    loop {
        if let Some(Page { directory, links, other_pages, empty_before }) = page.take() {
            if links.is_empty() && other_pages.is_empty() && empty_before.is_none() && directory != top {
                budget.warn(format_args!(
                    "skipping {directory}: it is empty, or its index page does not link to its files"
                ));
            }
            let (known, empty) =
                (seen.len(), if links.is_empty() { empty_before.unwrap_or(0) + 1 } else { 0 });
            for link in links {
                let Some(path) = path_below(&top, &link) else { continue };
                if !seen.insert((path.clone(), is_directory(&link), link.query().map(str::to_owned))) {
                    continue;
                }
                size.add(link.as_str())?;
                let is_excluded = path.ancestors().any(|path| exclude.is_match(path));
                match is_directory(&link) {
                    true if is_excluded => {}
                    false if is_excluded => files.push(Found::new(link.into(), path)),
                    _ => waiting.push(Link::Entry(link, path)),
                }
            }
            // A page with only known files is another view of them, such as another language.
            if seen.len() > known || (1..=MOST_EMPTY_PAGES).contains(&empty) {
                for (link, is_certain) in
                    other_pages.into_iter().filter(|(link, _)| pages.insert(link.clone()))
                {
                    size.add(link.as_str())?;
                    let directory = directory.clone();
                    waiting.push(Link::Page(PageLink { link, directory, empty_before: empty, is_certain }));
                }
            }
        }
        while reading.len() < LINKS_AT_ONCE
            && let Some(link) = waiting.pop()
        {
            reading.push_back(site.follow(link, &top));
        }
        match reading.next().await.transpose()? {
            None => break,
            Some(Entry::Other) => {}
            Some(Entry::File(file)) => files.push(file),
            Some(Entry::Directory(next)) => page = Some(next),
        }
    }
    ensure!(!files.is_empty(), "no files are listed at {top}; only HTML listings are read");
    Ok(with_distinct_names(files))
}

/// Files whose links differ only in the query keep it in their names, as with wget.
fn with_distinct_names(mut files: Vec<Found>) -> Vec<Found> {
    let mut paths = BTreeSet::new();
    let shared: BTreeSet<_> =
        files.iter().filter(|file| !paths.insert(&file.path)).map(|file| file.path.clone()).collect();
    for file in files.iter_mut().filter(|file| shared.contains(&file.path)) {
        if let Some(query) = Url::parse(&file.name).ok().as_ref().and_then(Url::query) {
            file.path.as_mut_os_string().push(format!("?{}", query.replace('/', "%2F")));
        }
    }
    files
}

struct Site<'a> {
    origin: &'a Origin,
    access: FileAccess,
    budget: &'a ListingBudget,
}

enum Link {
    /// A file or a subdirectory, with its path.
    Entry(Url, PathBuf),
    Page(PageLink),
}

/// A link that may lead to another page of a listing.
struct PageLink {
    link: Url,
    directory: Url,
    /// The number of empty pages in a row that have led to it.
    empty_before: usize,
    /// Its query selects a page, so it cannot be an archive of the directory.
    is_certain: bool,
}

enum Entry {
    File(Found),
    Directory(Page),
    /// A link of a page to itself that leads to no page, such as an archive of the directory.
    Other,
}

struct Page {
    directory: Url,
    /// Only those below `directory`.
    links: Vec<Url>,
    /// Its link to a next page, and those to itself with a query that may select other files, each with [`PageLink::is_certain`].
    other_pages: BTreeMap<Url, bool>,
    /// As in [`PageLink`]. A directory's first page has none.
    empty_before: Option<usize>,
}

impl Site<'_> {
    async fn top_page(&self, asked: &Url) -> Result<Page> {
        let url = self.after_redirects(asked).await?;
        ensure!(
            keeps_credentials(asked, &url) || !self.access.has_headers(),
            "the directory redirects to {}, and your headers are not sent to another host; give that URL instead",
            without_query(&url)
        );
        self.page(&url, None).await
    }

    async fn follow(&self, link: Link, top: &Url) -> Result<Entry> {
        match link {
            Link::Entry(link, path) => self.entry(link, path, top).await,
            Link::Page(page) => self.other_page(&page, top).await.with_context(|| {
                format!(
                    "cannot read another page of the listing of {}, so files may be missing",
                    page.directory
                )
            }),
        }
    }

    async fn other_page(&self, page: &PageLink, top: &Url) -> Result<Entry> {
        let &PageLink { ref link, ref directory, empty_before, is_certain } = page;
        if self.origin.follow_link(link.as_str(), &self.access).await.is_ok_and(|target| target.is_other_type)
        {
            ensure!(!is_certain, "the server's response is not HTML");
            return Ok(Entry::Other);
        }
        let page = self.page(&self.inside(link, top).await?, Some(directory)).await?;
        Ok(Entry::Directory(Page { empty_before: Some(empty_before), ..page }))
    }

    async fn entry(&self, link: Url, path: PathBuf, top: &Url) -> Result<Entry> {
        let page = match is_directory(&link) {
            true => self.subdirectory(&link, top).await.map(Some),
            false => self.page_if_directory(&link, top).await,
        };
        Ok(match page.with_context(|| format!("cannot list {path:?}, which --exclude can leave out"))? {
            Some(page) => Entry::Directory(page),
            None => Entry::File(Found::new(link.into(), path)),
        })
    }

    async fn subdirectory(&self, link: &Url, top: &Url) -> Result<Page> {
        self.page(&self.inside(link, top).await?, None).await
    }

    /// The link's URL after redirects.
    async fn inside(&self, link: &Url, top: &Url) -> Result<Url> {
        let url = self.after_redirects(link).await?;
        // It may be a sign-in page, and the files would be missing without a word.
        ensure!(
            relative(top, &url).is_some(),
            "the subdirectory redirects out of the directory, to {}",
            without_query(&url)
        );
        Ok(url)
    }

    /// Only the response shows whether a link without a slash is a directory: it redirects to a slash, or is a page with links below itself.
    async fn page_if_directory(&self, link: &Url, top: &Url) -> Result<Option<Page>> {
        let target = match self.origin.follow_link(link.as_str(), &self.access).await {
            // The download reports it, and the other files are still downloaded.
            Err(OriginError::NoFile { .. } | OriginError::NoAccess { .. }) => return Ok(None),
            target => target?,
        };
        if is_directory(&target.url) {
            return self.subdirectory(link, top).await.map(Some);
        }
        if !target.is_html {
            return Ok(None);
        }
        let directory = with_slash(link.clone());
        // Some servers also serve `page.html/`, where the page's relative links would seem to lead below it.
        let is_document = [".html", ".htm"].iter().any(|end| link.path().to_ascii_lowercase().ends_with(end));
        for url in [Some(link), (!is_document).then_some(&directory)].into_iter().flatten() {
            let mut page = match self.html(url).await {
                Ok(Some(html)) => Page::parse(&html, url, None, self.budget)?,
                Ok(None) | Err(OriginError::NoFile { .. }) => continue,
                Err(error) => return Err(error.into()),
            };
            page.links.retain(|link| path_below(&directory, link).is_some());
            if !page.links.is_empty() {
                return Ok(Some(Page { directory: directory.clone(), ..page }));
            }
        }
        Ok(None)
    }

    async fn after_redirects(&self, url: &Url) -> Result<Url> {
        match self.origin.follow_link(url.as_str(), &self.access).await {
            // The server may refuse only HEAD. If it refuses the page too, that request reports it.
            Err(OriginError::NoFile { .. } | OriginError::NoAccess { .. }) => Ok(url.clone()),
            target => Ok(target?.url),
        }
    }

    async fn page(&self, url: &Url, directory: Option<&Url>) -> Result<Page> {
        let limit = self.budget.page_limit(MOST_PAGE_BYTES);
        let too_long = || {
            format!(
                "{} is too large for a directory listing: it has more than {limit} bytes",
                without_query(url)
            )
        };
        let html = self.html(url).await?.with_context(too_long)?;
        let page = Page::parse(&html, url, directory, self.budget)?;
        ensure!(
            directory.is_none() || !page.links.is_empty() || !has_password_field(&html),
            "{} shows a sign-in page instead of a listing; give the login with --header",
            without_query(url)
        );
        Ok(page)
    }

    /// `None` if it is too long for an index page.
    async fn html(&self, url: &Url) -> Result<Option<Vec<u8>>, OriginError> {
        let (mut stream, mut html) = (self.origin.open_url(url.as_str(), &self.access)?, Vec::new());
        while let Some(bytes) = stream.next().await {
            html.extend_from_slice(&bytes?);
            if html.len() > self.budget.page_limit(MOST_PAGE_BYTES) {
                return Ok(None);
            }
        }
        Ok(Some(html))
    }
}

impl Page {
    /// The `directory` of a first page follows from its URL.
    fn parse(html: &[u8], url: &Url, directory: Option<&Url>, budget: &ListingBudget) -> Result<Self> {
        budget.add_page(html.len())?;
        let is_index = url.path().rsplit('/').next().is_some_and(|name| name.starts_with("index."));
        let own = if is_index { url.join(".")? } else { with_slash(without_query(url)) };
        let directory = directory.cloned().unwrap_or(own);
        let (mut page, mut base) = (
            Self { directory, links: Vec::new(), other_pages: BTreeMap::new(), empty_before: None },
            url.clone(),
        );
        let own_number = relative(&page.directory, url).as_deref().and_then(index_number).flatten();
        let next_numbers = own_number.map_or(1..=2, |own| own + 1..=own + 1);
        // Each link repeats the directory's URL, however short it is in the page.
        let (mut size, mut seen) = (ListingSize::default(), BTreeSet::new());
        for (tag, target, is_next) in hrefs(html) {
            // A page may be in any encoding, and the server expects its own bytes back.
            let target = percent_encode(target.trim_ascii(), CONTROLS).to_string();
            let Ok(mut link) = base.join(&target) else { continue };
            link.set_fragment(None);
            let name = relative(&page.directory, &link);
            let index_number = name.as_deref().and_then(index_number);
            let is_paging = new_parameters(&link, url)
                .any(|name| PAGING_WORDS.iter().any(|word| name.to_lowercase().contains(word)));
            let is_listing = name.as_ref().is_some_and(|name| name.as_os_str().is_empty())
                || (is_paging && index_number == Some(None));
            let is_this_page = is_listing || (link.origin() == url.origin() && link.path() == url.path());
            let is_numbered =
                tag == b"a" && index_number.flatten().is_some_and(|number| next_numbers.contains(&number));
            let selects_files = new_parameters(&link, url).any(|name| !SORT_PARAMETERS.contains(&name));
            if is_numbered || (is_next && name.is_some()) || (tag == b"a" && is_this_page && selects_files) {
                budget.add_name(link.as_str())?;
                size.add(link.as_str())?;
                page.other_pages.insert(link.clone(), is_paging);
                if is_listing {
                    continue;
                }
            }
            // The query of a directory or of this page is not followed. The query of a file may select its content.
            if is_directory(&link) || [url.path(), base.path()].contains(&link.path()) {
                link.set_query(None);
            }
            match tag.as_slice() {
                b"base" => {
                    budget.add_name(link.as_str())?;
                    base = link;
                }
                b"a" if path_below(&page.directory, &link).is_some() && seen.insert(link.clone()) => {
                    budget.add_entries(1)?;
                    budget.add_name(link.as_str())?;
                    size.add(link.as_str())?;
                    page.links.push(link);
                }
                _ => {}
            }
        }
        Ok(page)
    }
}

/// The name and the first `href` of each start tag that has one, and whether it has `rel="next"`. The default tokens would keep all of a tag's attributes and syntax
/// errors, in up to 80 times its length.
fn hrefs(html: &[u8]) -> impl Iterator<Item = (Vec<u8>, Vec<u8>, bool)> {
    let (mut tag, mut href, mut is_in_href) = (Vec::new(), None::<Vec<u8>>, false);
    let (mut is_in_rel, mut is_next) = (false, false);
    let emitter = CallbackEmitter::new(move |event: CallbackEvent<'_>, _: Span<()>| {
        match event {
            CallbackEvent::OpenStartTag { name } => (tag, href, is_next) = (name.to_vec(), None, false),
            CallbackEvent::AttributeName { name } => {
                (is_in_href, is_in_rel) = (name == b"href" && href.is_none(), name == b"rel")
            }
            CallbackEvent::AttributeValue { value } if is_in_rel => {
                is_next = value.split(u8::is_ascii_whitespace).any(|word| word.eq_ignore_ascii_case(b"next"));
            }
            CallbackEvent::AttributeValue { value } if is_in_href => {
                href.get_or_insert_default().extend(value)
            }
            CallbackEvent::CloseStartTag { .. } => {
                return Some((std::mem::take(&mut tag), href.take()?, is_next));
            }
            _ => {}
        }
        None
    });
    Tokenizer::new_with_emitter(html, emitter).flatten()
}

fn has_password_field(html: &[u8]) -> bool {
    let mut is_in_type = false;
    let emitter = CallbackEmitter::new(move |event: CallbackEvent<'_>, _: Span<()>| {
        if let CallbackEvent::AttributeName { name } = event {
            is_in_type = name == b"type";
        }
        matches!(event, CallbackEvent::AttributeValue { value } if is_in_type && value.eq_ignore_ascii_case(b"password"))
            .then_some(())
    });
    Tokenizer::new_with_emitter(html, emitter).flatten().next().is_some()
}

/// For a name such as `index.html`, `index2.html` or `index-2.php`, its number if it has one.
fn index_number(name: &Path) -> Option<Option<u32>> {
    let (stem, extension) = name.to_str()?.strip_prefix("index")?.split_once('.')?;
    let number = stem.trim_start_matches(['-', '_']).parse::<u16>().ok().map(u32::from);
    (["html", "htm", "php"].contains(&extension) && (stem.is_empty() || number.is_some())).then_some(number)
}

/// The names of the query parameters of `link` that `page` lacks, or has with another value.
fn new_parameters<'a>(link: &'a Url, page: &'a Url) -> impl Iterator<Item = &'a str> {
    let pairs = |url: &'a Url| url.query().unwrap_or_default().split(['&', ';']);
    let new = pairs(link).filter(move |pair| !pairs(page).any(|own| own == *pair));
    new.filter_map(|pair| pair.split('=').next()).filter(|name| !name.is_empty())
}

fn path_below(directory: &Url, link: &Url) -> Option<PathBuf> {
    relative(directory, link).filter(|path| !path.as_os_str().is_empty())
}

/// Compares decoded names, because the page and the user may escape different characters.
fn relative(directory: &Url, link: &Url) -> Option<PathBuf> {
    let names =
        |url: &Url| url.path().split('/').filter(|part| !part.is_empty()).map(file_name).collect::<PathBuf>();
    let path = names(link).strip_prefix(names(directory)).ok()?.to_owned();
    (link.origin() == directory.origin()).then_some(path)
}

fn is_directory(url: &Url) -> bool {
    url.path().ends_with('/')
}

fn with_slash(mut url: Url) -> Url {
    if !is_directory(&url) {
        url.set_path(&format!("{}/", url.path()));
    }
    url
}

fn without_query(url: &Url) -> Url {
    let mut url = url.clone();
    url.set_query(None);
    url.set_fragment(None);
    url
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Links as nginx, Apache, Python and Caddy write them, and some that lead elsewhere.
    #[test]
    fn only_what_is_below_is_taken_under_the_name_that_it_has() {
        let top = Url::parse("http://h:1/pub/").unwrap();
        let page = br#"<a href="../">../</a><a href="?C=N;O=D">Name</a><a href='a%20b.bin'>x</a>
            <A HREF="./sub/">sub</A><a href="/p%75b/c&amp;d">c</a><a href=/other/e>e</a><a href="http://h:2/pub/f">f</a>
            <a name="x"><a href="mailto:a@h"><!-- <a href="g"> --><a href="..%2f..%2fetc"><a href="sub/%2e%2e/%2e%2e/x">
            <a href="/public"><base href="/pub/sub/"><a href="h">"#;
        let links = Page::parse(page, &top, None, &ListingBudget::default()).unwrap().links;
        let found: Vec<_> = links.iter().filter_map(|link| path_below(&top, link)).collect();
        assert_eq!(found, ["a b.bin", "sub", "c&d", "..%2F..%2Fetc", "sub/h"].map(PathBuf::from));
    }

    #[test]
    fn a_link_to_a_next_page_is_noticed_and_one_that_sorts_is_not() {
        let url = Url::parse("http://h/pub/?token=a").unwrap();
        for (link, expected) in [
            ("?page=2", true),
            ("/pub/?C=N&amp;marker=b", true),
            ("/pub?page=2", true),
            ("index.html?page=2", true),
            ("index-2.html", true),
            ("index.html", false),
            ("index2.bin", false),
            ("index-2024.php", false),
            ("index.php?file=a.zip", false),
            ("?C=N;O=D", false),
            ("?token=a&amp;C=S", false),
            ("#top", false),
            ("./", false),
            ("file?id=2", false),
            ("../?page=2", false),
        ] {
            let page =
                Page::parse(format!("<a href='{link}'>").as_bytes(), &url, None, &ListingBudget::default())
                    .unwrap();
            assert_eq!(!page.other_pages.is_empty(), expected, "{link}");
        }
    }
}
