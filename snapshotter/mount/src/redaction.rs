//! Makes a volume's error fit for an Event: short, and without credentials. More users can read a pod's Events than its Secret, and an
//! origin can quote the request in any part of its response.

use std::collections::HashSet;

use d7y_origin::file_url;
use d7y_proto::local::Header;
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
const HIDDEN: &str = "[hidden]";

pub struct Redactor {
    secrets: Vec<Vec<char>>,
}

impl Redactor {
    /// Knows the credentials in the source, the headers and this process's environment.
    pub fn new(source: &str, headers: &[Header]) -> Self {
        let is_secret = |name: &str| ["_TOKEN", "_SECRET", "_KEY"].iter().any(|end| name.ends_with(end));
        let variables = std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_secret));
        let mut secrets: Vec<_> = variables.filter_map(|(_, value)| value.into_string().ok()).collect();
        let login = file_url(source).ok().and_then(|(_, login)| login);
        for value in headers.iter().map(|header| &header.value).chain(&login) {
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
        Self { secrets: secrets.filter(|secret| secret.len() >= MIN_SECRET_CHARS).collect() }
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
        let parts: HashSet<_> =
            self.secrets.iter().flat_map(|secret| secret.windows(PART_CHARS.min(secret.len()))).collect();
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
        let header = Header { name: "Authorization".into(), value: "Bearer 0123456789abcdefghij".into() };
        let redactor = Redactor::new("https://me:p%40ssword@host/a?v=1&sig=s1gn%2Fed", &[header]);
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
