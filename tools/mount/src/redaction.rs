//! Makes a volume's error fit for an Event: short, and without credentials. More users can read a pod's Events than its Secret, and an
//! origin can quote the request in any part of its response.

use std::collections::HashSet;

use d7y_origin::file_url;
use d7y_volume::{ACCOUNT_TOKEN, AUTHORIZATION, Access, Failure};
use parking_lot::RwLock;
use percent_encoding::percent_decode_str;

/// An Event has 1,024 characters, and also names the volume and its source.
const MAX_MESSAGE_CHARS: usize = 700;
/// A long path or URL leaves room for the cause that follows it.
const MAX_WORD_CHARS: usize = 160;
/// The rest of a message is not searched, and not shown.
const MAX_SEARCHED_CHARS: usize = 16 << 10;
/// Any part of a secret with this length is hidden, because a quote may be cut or escaped.
const PART_CHARS: usize = 12;
/// A shorter value, as in `?v=1`, would match ordinary text.
const MIN_SECRET_CHARS: usize = 4;
/// More than fit in the longest source. The oldest are forgotten, so that rotations do not fill the memory.
const MAX_SECRETS: usize = 4096;
const HIDDEN: &str = "[hidden]";

#[derive(Default)]
pub struct Redactor {
    secrets: RwLock<Vec<Vec<char>>>,
}

impl Redactor {
    pub fn of_volume(access: &Access) -> Self {
        let redactor = Self::default();
        redactor.learn(access);
        redactor
    }

    /// Adds the credentials of `access`, and those in its source.
    pub fn learn(&self, Access { location, credentials }: &Access) {
        let is_secret =
            |name: &str| ["_TOKEN", "_SECRET", "_KEY", ACCOUNT_TOKEN].iter().any(|end| name.ends_with(end));
        let keys = credentials.iter().filter(|(name, _)| is_secret(name));
        let (source, mut secrets) = (&location.source, Vec::from_iter(keys.map(|(_, value)| value.clone())));
        let login = file_url(source).ok().and_then(|(_, login)| login);
        for value in credentials.get(AUTHORIZATION).into_iter().chain(&login) {
            secrets.push(value.split_once(' ').map_or(value.as_str(), |(_scheme, rest)| rest).to_owned());
        }
        if let Ok(url) = url::Url::parse(source) {
            let pairs = url.query().unwrap_or_default().split('&');
            let values = pairs.map(|pair| pair.split_once('=').map_or(pair, |(_, value)| value));
            for value in values.chain([url.password().unwrap_or(url.username())]) {
                secrets
                    .extend([value.to_owned(), percent_decode_str(value).decode_utf8_lossy().into_owned()]);
            }
        }
        let secrets = secrets.iter().map(|secret| Vec::from_iter(secret.chars()));
        let mut known = self.secrets.write();
        for secret in secrets.filter(|secret| secret.len() >= MIN_SECRET_CHARS) {
            known.retain(|other| *other != secret);
            known.push(secret);
        }
        let excess = known.len().saturating_sub(MAX_SECRETS);
        known.drain(..excess);
    }

    pub fn clean_failure(&self, failure: Failure) -> Failure {
        Failure::new(failure.reason, self.clean(&failure.cause))
    }

    /// The message as one line.
    pub fn clean(&self, message: &str) -> String {
        let text = self.hide_secrets(message).trim().replace('\n', "; ");
        let words = text.split(|letter: char| letter.is_whitespace() || letter.is_control());
        let words: Vec<_> = words.filter(|word| !word.is_empty()).map(clean_word).collect();
        shorten(&words.join(" "), MAX_MESSAGE_CHARS)
    }

    fn hide_secrets(&self, message: &str) -> String {
        let text: Vec<_> = message.chars().take(MAX_SEARCHED_CHARS).collect();
        let secrets = self.secrets.read();
        let parts: HashSet<_> =
            secrets.iter().flat_map(|secret| secret.windows(PART_CHARS.min(secret.len()))).collect();
        let (mut shown, mut hidden_until) = (String::new(), 0);
        for (at, letter) in text.iter().enumerate() {
            let is_part = |end: &usize| text.get(at..*end).is_some_and(|part| parts.contains(part));
            let end = (at + MIN_SECRET_CHARS..=at + PART_CHARS).rfind(is_part);
            match end {
                _ if at < hidden_until => {}
                Some(_) => shown.push_str(HIDDEN),
                None => shown.push(*letter),
            }
            hidden_until = hidden_until.max(end.unwrap_or_default());
        }
        shown
    }
}

/// Removes the query and the login of a URL. The origin may have signed it, with a secret that is not known here.
fn clean_word(word: &str) -> String {
    let mut word = word.to_owned();
    if let Some(at) = word.find('?').filter(|at| at + 1 < word.len()) {
        word.replace_range(at + 1.., HIDDEN);
    }
    if let Some(start) = word.find("://").map(|at| at + "://".len())
        && let Some(length) = word[start..].split('/').next().and_then(|host| host.rfind('@'))
    {
        word.replace_range(start..start + length, HIDDEN);
    }
    shorten(&word, MAX_WORD_CHARS)
}

fn shorten(text: &str, chars: usize) -> String {
    text.char_indices().nth(chars).map_or_else(|| text.to_owned(), |(end, _)| format!("{}...", &text[..end]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redaction_hides_credentials_and_keeps_the_cause() {
        let mut access = Access::default();
        access.location.source = "https://me:p%40ssword@host/a?v=1&sig=s1gn%2Fed".into();
        let redactor = Redactor::of_volume(&access);
        access.credentials.insert(AUTHORIZATION.into(), "Bearer 0123456789abcdefghij".into());
        redactor.learn(&access);
        for (message, expected) in [
            ("401 for hf://org/m@v1\ncheck\x1b it", "401 for hf://org/m@v1; check it"),
            ("bad \"Bearer 0123456789abcdefghij\"", "bad \"Bearer [hidden]\""),
            ("cut 0123456789abcd", "cut [hidden]"),
            ("p@ssword, Basic bWU6cEBzc3dvcmQ=, s1gn/ed", "[hidden], Basic [hidden], [hidden]"),
            ("GET http://a:b@cdn/x?Signature=other failed", "GET http://[hidden]@cdn/x?[hidden] failed"),
            (&format!("{}: 403", "é".repeat(5000)), &format!("{}... 403", "é".repeat(160))),
            (&"a ".repeat(50_000), &format!("{}...", "a ".repeat(350))),
        ] {
            assert_eq!(redactor.clean(message), expected);
        }
    }
}
