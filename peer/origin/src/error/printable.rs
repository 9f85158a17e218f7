//! Text from other programs, made fit for logs and error messages.

use std::fmt;

const MAX_DETAIL_CHARS: usize = 200;
/// The longest word of a server that is shown. It is longer than error codes and digests; tokens and signed URLs are longer still.
pub(crate) const MAX_WORD_CHARS: usize = 72;

/// The registry's own message about an error, made safe to print; may be empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Detail(pub(crate) String);

impl fmt::Display for Detail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { Ok(()) } else { write!(f, ": {}", self.0) }
    }
}

/// The start of another program's text as one line, without control characters and without words that could be secrets.
pub(crate) fn safe_to_print(text: &str) -> Detail {
    let printable: String = text.chars().map(|c| if is_printable(c) { c } else { ' ' }).collect();
    let words = printable.split_whitespace().map(|word| {
        let hidden = word.chars().count() > MAX_WORD_CHARS || word.contains('?');
        if hidden { "[...]" } else { word }
    });
    Detail(words.collect::<Vec<_>>().join(" ").chars().take(MAX_DETAIL_CHARS).collect())
}

/// Also without the marks that change the direction of text, or that nobody sees.
fn is_printable(c: char) -> bool {
    !c.is_control()
        && !matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}
