//! Schedules whose image has a `*` in its tag, and the entries of `follow`.
//! Each run lists the repository's tags, and preheats those that match and are new.
//!
//! The known tags lie in the schedule's row as short hashes. A tag is the cause of its job, so several managers start one job for it.

use std::collections::BTreeSet;
use std::time::Duration;

use d7y_manager_db::ANY_JOB;
use d7y_origin::image::{ImageName, Version};
use d7y_origin::{MANIFEST_TYPES, Origin, OriginError, PassedOn, PassthroughRequest, retry_after};
use d7y_types::Sha256Digest;
use http::{HeaderValue, header};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::order::{Keyring, Unwished};
use super::request::PreheatArgs;
use super::resolve::{LOGIN_ADVICE, Reader};
use crate::channels::chain;
use crate::manager::Manager;

/// Matching tags of one schedule. Their hashes and the other arguments must fit into a text column of MySQL, which has 64 KiB.
const MAX_TAGS: usize = 3000;
pub(crate) const MAX_ARGS_BYTES: usize = 16 << 10;
/// All tags of one listing. Pages are not counted, because a registry may shorten them: Quay's have 100 tags.
const MAX_LISTED: usize = 100_000;
/// The tags that are requested for each page. Amazon ECR refuses more.
const PAGE_TAGS: usize = 1000;
/// A shorter page counts for this many tags, which ends a list of endless empty pages.
const MIN_PAGE_TAGS: usize = 100;
/// For all pages. Schedules that become due meanwhile wait.
const LISTING_TIMEOUT: Duration = Duration::from_secs(45);
/// The pause after a 429 that names no time.
const DEFAULT_PAUSE: Duration = Duration::from_secs(300);

/// The arguments in a schedule's row.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ScheduleArgs {
    #[serde(flatten)]
    pub args: PreheatArgs,
    /// The [`hash`] of each matching tag that needs no job.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub known_tags: BTreeSet<String>,
    /// Only for `follow`: the tag of the last job.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub newest: String,
}

impl ScheduleArgs {
    /// The first `most` tags that are not known.
    pub fn new_among(&self, listed: &[String], most: usize) -> Vec<String> {
        listed.iter().filter(|tag| !self.known_tags.contains(&hash(tag))).take(most).cloned().collect()
    }

    /// Makes the `handled` tags known. A listing may be incomplete, so tags that it lacks are forgotten only for lack of space.
    pub fn remember(&mut self, handled: &[String], listed: &[String]) {
        self.known_tags.extend(handled.iter().map(|tag| hash(tag)));
        if self.known_tags.len() > MAX_TAGS {
            self.known_tags = &self.known_tags & &listed.iter().map(|tag| hash(tag)).collect();
        }
    }
}

/// Spaces the requests to one registry, and notes its 429.
#[derive(Default)]
pub(crate) struct Pace {
    gap: Duration,
    next: Option<Instant>,
    limited_for: Option<Duration>,
}

impl Pace {
    pub fn new(gap: Duration) -> Self {
        Self { gap, ..Self::default() }
    }

    pub fn limited_for(&self) -> Option<Duration> {
        self.limited_for
    }
}

/// A repository, and a pattern for its tags.
pub(crate) struct Followed {
    name: ImageName,
    pattern: String,
}

impl Followed {
    /// `None` unless the image's name is valid apart from a `*` in its tag.
    pub fn of(image: &str) -> Option<Self> {
        Self::any(image).filter(Self::is_pattern)
    }

    /// The same, but the tag needs no `*`.
    pub fn any(image: &str) -> Option<Self> {
        let (repository, pattern) = image.rsplit_once(':')?;
        let name: ImageName = format!("{repository}:{}", pattern.replace('*', "x")).parse().ok()?;
        let is_tag = name.version == Version::Tag(pattern.replace('*', "x"));
        is_tag.then(|| Self { name, pattern: pattern.to_owned() })
    }

    pub fn is_pattern(&self) -> bool {
        self.pattern.contains('*')
    }

    /// The image with the pattern as its tag.
    pub fn image(&self) -> String {
        self.with_tag(&self.pattern)
    }

    pub fn with_tag(&self, tag: &str) -> String {
        ImageName { version: Version::Tag(tag.to_owned()), ..self.name.clone() }.to_string()
    }

    fn matches(&self, tag: &str) -> bool {
        fits(&self.pattern, tag) && !is_metadata(tag) && self.with_tag(tag).parse::<ImageName>().is_ok()
    }
}

impl Manager {
    /// The tags that match now. A tag without a `*` comes with its digest, as `TAG@DIGEST`.
    pub(crate) async fn matching_tags(
        &self,
        followed: &Followed,
        keyring: Keyring,
        pace: &mut Pace,
    ) -> Result<Vec<String>, Unwished> {
        let cluster = self.db.default_cluster(self.clock.wall()).await?.id;
        let reader =
            Reader { job: ANY_JOB, keyring, started_by: (keyring == Keyring::All).then_some(cluster) };
        let listed = tokio::time::timeout(LISTING_TIMEOUT, self.list_tags(followed, reader, pace)).await;
        listed.unwrap_or_else(|_| Err(format!("no answer within {LISTING_TIMEOUT:?}"))).map_err(|why| {
            let ImageName { registry, repository, .. } = &followed.name;
            Unwished::Conflict(format!("failed to list the tags of {registry}/{repository}: {why}"))
        })
    }

    async fn list_tags(
        &self,
        followed: &Followed,
        reader: Reader,
        pace: &mut Pace,
    ) -> Result<Vec<String>, String> {
        #[derive(Deserialize)]
        struct Page {
            tags: Option<Vec<String>>,
        }
        let name = &followed.name;
        let mut origins = self.origins_for(reader, name).await.map_err(|error| error.sentence())?;
        if !followed.is_pattern() {
            // Docker Hub does not count a HEAD request as a pull.
            let (tag, accept) = (&followed.pattern, vec![HeaderValue::from_static(MANIFEST_TYPES)]);
            let request =
                PassthroughRequest { path: format!("manifests/{tag}"), query: None, accept, head: true };
            let headers = accepted_page(&mut origins, name, &request, pace).await?.headers;
            let digest: Option<Sha256Digest> =
                headers.get("docker-content-digest").and_then(|it| it.to_str().ok()?.parse().ok());
            let digest =
                digest.ok_or("the registry does not send a tag's digest; follow a pattern instead")?;
            return Ok(vec![format!("{tag}@{digest}")]);
        }
        let (mut query, mut matching) = (Some(format!("n={PAGE_TAGS}")), Vec::new());
        let mut listed = 0;
        while listed < MAX_LISTED {
            let request =
                PassthroughRequest { path: "tags/list".into(), query, accept: Vec::new(), head: false };
            let answer = accepted_page(&mut origins, name, &request, pace).await?;
            let page: Page =
                serde_json::from_slice(&answer.body).map_err(|_| "the answer is no list of tags")?;
            let tags = page.tags.unwrap_or_default();
            listed += tags.len().max(MIN_PAGE_TAGS);
            matching.extend(tags.into_iter().filter(|tag| followed.matches(tag)));
            if matching.len() > MAX_TAGS {
                return Err(format!("more than {MAX_TAGS} tags match; use a narrower pattern"));
            }
            query = answer.headers.get(header::LINK).and_then(|link| next_query(link.to_str().ok()?));
            if query.is_none() {
                return Ok(matching);
            }
        }
        Err(format!("the repository has more than {MAX_LISTED} tags"))
    }
}

/// The first response that is no refusal, if it is a success. The origins that were refused before it are removed.
async fn accepted_page(
    origins: &mut Vec<Origin>,
    name: &ImageName,
    request: &PassthroughRequest,
    pace: &mut Pace,
) -> Result<PassedOn, String> {
    let mut refusal = None;
    while !origins.is_empty() {
        if let Some(next) = pace.next.filter(|_| !pace.gap.is_zero()) {
            tokio::time::sleep_until(next).await;
        }
        pace.next = Some(Instant::now() + pace.gap);
        let origin = origins[0].clone().hurried();
        let answer = origin.pass_on(&name.registry, &name.repository, request).await;
        if let Err(OriginError::RateLimited { retry_after, .. }) = &answer {
            pace.limited_for = Some(retry_after.unwrap_or(DEFAULT_PAUSE));
        }
        let answer = answer.map_err(|error| chain(&error.classified()))?;
        let status = answer.status;
        let why = match status.as_u16() {
            200 => return Ok(answer),
            401 | 403 => format!("the registry wants a login ({status}); {LOGIN_ADVICE}"),
            404 => {
                format!("the repository does not exist or has no image yet: the registry answered {status}")
            }
            code => {
                pace.limited_for =
                    (code == 429).then(|| retry_after(&answer.headers).unwrap_or(DEFAULT_PAUSE));
                return Err(format!("the registry answered {status}"));
            }
        };
        refusal.get_or_insert(why);
        origins.remove(0);
    }
    Err(refusal.expect("there is at least one origin"))
}

/// Whether the tag names a signature or an attestation (`sha256-`), or a layer's published index (`d7y-HEX`), and so no image.
pub(crate) fn is_metadata(tag: &str) -> bool {
    let is_index = |hex: &str| hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    tag.starts_with("sha256-") || tag.strip_prefix("d7y-").is_some_and(is_index)
}

pub(super) fn malformed() -> Unwished {
    Unwished::Conflict("the schedule's database record is malformed; create the schedule again".into())
}

pub(crate) fn hash(tag: &str) -> String {
    Sha256Digest::of_fields([tag.to_owned()]).to_hex()[..12].to_owned()
}

/// The query of the next page in a `Link` header. Its host and path are ignored, so the login goes nowhere else.
fn next_query(link: &str) -> Option<String> {
    let (target, _) = link.split(',').find(|link| link.contains("next"))?.split_once('>')?;
    Some(target.split_once('?')?.1.to_owned())
}

/// `*` is any text.
pub(crate) fn fits(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = text.strip_prefix(first).and_then(|text| text.strip_suffix(last));
    between
        .and_then(|text| middle.split('*').try_fold(text, |text, part| Some(text.split_once(part)?.1)))
        .is_some()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_star_matches_no_signature_and_no_published_index() {
        let (all, hex) = (super::Followed::of("r.test/app:*").unwrap(), "a".repeat(64));
        let tags = ["v1".into(), "d7y-demo".into(), format!("d7y-{hex}"), format!("sha256-{hex}.sig")];
        assert_eq!(tags.map(|tag| all.matches(&tag)), [true, true, false, false]);
    }

    #[test]
    fn a_star_is_any_text() {
        for (pattern, text, expected) in [
            ("app", "app", true),
            ("app", "apps", false),
            ("*", "", true),
            ("team/*", "team/a/b", true),
            ("v*.*-rc*", "v1.2-rc3", true),
            ("v*.*-rc*", "v1-rc.3", false),
            ("a*a", "a", false),
        ] {
            assert_eq!(super::fits(pattern, text), expected, "{pattern} {text}");
        }
    }
}
