//! Checks the key `labels` by the rules for Kubernetes labels, so that one selector fits both kinds.

use std::collections::BTreeMap;

use d7y_chassis::config::Fault;

/// Every heartbeat carries them.
const MAX_LABELS: usize = 64;
const MAX_NAME_BYTES: usize = 63;
const MAX_PREFIX_BYTES: usize = 253;
const NAME_RULE: &str =
    "at most 63 letters, digits, hyphens, underscores and dots, with a letter or digit at each end";

pub(super) fn faults(labels: &BTreeMap<String, String>) -> impl Iterator<Item = Fault> {
    let count = (labels.len() > MAX_LABELS).then(|| format!("must have at most {MAX_LABELS} entries"));
    let wrong = labels.iter().filter_map(|(key, value)| {
        if !is_key(key) {
            return Some(format!(
                "the key {key:?} must have {NAME_RULE}, and may have a prefix such as example.com/"
            ));
        }
        let is_value = value.is_empty() || is_name(value);
        (!is_value).then(|| format!("the value of {key:?} must be empty or have {NAME_RULE}"))
    });
    count.into_iter().chain(wrong).map(|problem| Fault::new("labels", problem))
}

fn is_key(key: &str) -> bool {
    let Some((prefix, name)) = key.split_once('/') else { return is_name(key) };
    let is_dns_label = |part: &str| is_word(part, "-") && !part.contains(char::is_uppercase);
    prefix.len() <= MAX_PREFIX_BYTES && prefix.split('.').all(is_dns_label) && is_name(name)
}

fn is_name(name: &str) -> bool {
    name.len() <= MAX_NAME_BYTES && is_word(name, "-_.")
}

/// True for letters and digits, with any of the `inner` characters between them.
fn is_word(word: &str, inner: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric();
    word.starts_with(is_plain)
        && word.ends_with(is_plain)
        && word.chars().all(|letter| is_plain(letter) || inner.contains(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_follow_the_rules_of_kubernetes() {
        let long = "a".repeat(64);
        for (key, value, is_valid) in [
            ("gpu", "A100_80.g-b", true),
            ("node-role.kubernetes.io/worker", "", true),
            (&long[1..], &long[1..], true),
            (&long, "a", false),
            ("a", &long, false),
            ("", "a", false),
            ("/a", "a", false),
            ("Example.com/a", "a", false),
            ("a/b/c", "a", false),
            ("a=b", "a", false),
            ("a", "b,c", false),
            ("a", "b-", false),
        ] {
            let labels = BTreeMap::from([(key.to_owned(), value.to_owned())]);
            assert_eq!(faults(&labels).count() == 0, is_valid, "{key}={value}");
        }
        let many = |count: usize| (0..count).map(|n| (n.to_string(), String::new())).collect();
        assert_eq!([64, 65].map(|count| faults(&many(count)).count()), [0, 1]);
    }
}
