//! The command line of a link named `dfget`.

use std::ffi::OsString;

use crate::get::Args;

/// The words of `d7y get` for those that follow `dfget`. `DFGET_NO_PROGRESS` and its like come first, so that flags override them.
pub fn words(given: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut words: Vec<OsString> = vec!["d7y".into(), "get".into()];
    words.extend(from_environment());
    let mut given = given.peekable();
    // A digest of another kind than sha256 is a checksum here.
    let is_checksum = |value: &str| ["sha512:", "crc32:"].iter().any(|kind| value.starts_with(kind));
    while let Some(word) = given.next() {
        let next = given.peek().and_then(|next| next.to_str()).unwrap_or_default();
        words.push(match word.to_str().and_then(|word| word.strip_prefix("--digest")) {
            Some("") if is_checksum(next) => "--checksum".into(),
            Some(rest) if rest.strip_prefix('=').is_some_and(is_checksum) => {
                format!("--checksum{rest}").into()
            }
            _ => word,
        });
    }
    words
}

fn from_environment() -> Vec<OsString> {
    let command = <Args as clap::Args>::augment_args(clap::Command::new("get"));
    let mut words = Vec::new();
    for flag in command.get_arguments() {
        for name in flag.get_long().into_iter().chain(flag.get_all_aliases().unwrap_or_default()) {
            let variable = format!("DFGET_{}", name.to_ascii_uppercase().replace('-', "_"));
            let Some(value) = std::env::var_os(variable).filter(|value| !value.is_empty()) else { continue };
            let mut word = OsString::from(format!("--{name}"));
            if flag.get_action().takes_values() {
                word.push("=");
                word.push(value);
            } else if value != "true" {
                continue;
            }
            words.push(word);
        }
    }
    words
}
