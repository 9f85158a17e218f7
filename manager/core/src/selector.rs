//! Label selectors, in the syntax of `kubectl get -l`, with `||` between alternatives.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::str::FromStr;

/// Several node affinities of one pod fit into this.
const MAX_BYTES: usize = 4096;

pub type Labels = BTreeMap<String, String>;

/// The default selects every node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selector {
    text: String,
    /// A node must meet all requirements of one alternative.
    alternatives: Vec<Vec<Requirement>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Requirement {
    key: String,
    /// None accepts any value.
    values: Option<Vec<String>>,
    is_negated: bool,
    /// The value must be an integer that compares so with this one.
    bound: Option<(Ordering, i64)>,
}

impl Selector {
    pub fn is_empty(&self) -> bool {
        self.alternatives.is_empty()
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn matches(&self, labels: &Labels) -> bool {
        let is_met = |Requirement { key, values, is_negated, bound }: &Requirement| {
            let has = labels.get(key).is_some_and(|value| {
                let compares = |(order, bound)| value.parse().is_ok_and(|it: i64| it.cmp(&bound) == order);
                values.as_ref().is_none_or(|all| all.contains(value)) && bound.is_none_or(compares)
            });
            has != *is_negated
        };
        self.is_empty() || self.alternatives.iter().any(|all| all.iter().all(is_met))
    }
}

impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > MAX_BYTES {
            return Err(format!("a selector can have at most {MAX_BYTES} bytes"));
        }
        if text.is_empty() {
            return Ok(Self::default());
        }
        let parse = |term: &str| {
            Requirement::parse(term.trim()).ok_or_else(|| {
                format!(
                    "{:?} is not a label selector such as KEY=VALUE, KEY!=VALUE, KEY, !KEY or KEY in (A,B)",
                    term.trim().chars().take(128).collect::<String>()
                )
            })
        };
        let alternatives = text.split("||").map(|all| terms(all).map(parse).collect());
        Ok(Self { text: text.to_owned(), alternatives: alternatives.collect::<Result<_, _>>()? })
    }
}

impl Requirement {
    fn parse(term: &str) -> Option<Self> {
        let mut bound = None;
        let (key, values, is_negated) = if let Some((key, number)) = term.split_once(['<', '>']) {
            let order = if term.contains('<') { Ordering::Less } else { Ordering::Greater };
            bound = Some((order, number.trim().parse().ok()?));
            (key, None, false)
        } else if let Some((head, list)) = term.split_once('(') {
            let (key, operator) = head.trim_end().rsplit_once(char::is_whitespace)?;
            let is_negated = ["in", "notin"].iter().position(|known| *known == operator)? == 1;
            (key, Some(list.strip_suffix(')')?.split(',').collect()), is_negated)
        } else if let Some((key, value)) = term.split_once("!=") {
            (key, Some(vec![value]), true)
        } else if let Some((key, value)) = term.split_once("==").or_else(|| term.split_once('=')) {
            (key, Some(vec![value]), false)
        } else {
            (term.strip_prefix('!').unwrap_or(term), None, term.starts_with('!'))
        };
        let word = |text: &str, more: &str| {
            let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || more.contains(letter);
            text.trim().chars().all(is_allowed).then(|| text.trim().to_owned())
        };
        let values = match values {
            Some(values) => Some(values.into_iter().map(|value| word(value, "-_.")).collect::<Option<_>>()?),
            None => None,
        };
        Some(Self { key: word(key, "-_./").filter(|key| !key.is_empty())?, values, is_negated, bound })
    }
}

/// Splits at the commas outside parentheses.
fn terms(text: &str) -> impl Iterator<Item = &str> {
    let mut is_in_list = false;
    text.split(move |letter| {
        is_in_list = (is_in_list || letter == '(') && letter != ')';
        letter == ',' && !is_in_list
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_match_as_in_kubernetes() {
        let labels = [("gpu", "a100"), ("example.com/pool", "ml"), ("spot", ""), ("cores", "8")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        for (text, expected) in [
            ("", Some(true)),
            ("gpu=a100", Some(true)),
            (" gpu == a100 , example.com/pool = ml ", Some(true)),
            ("gpu=a100,example.com/pool=web", Some(false)),
            ("gpu=A100", Some(false)),
            ("gpu!=t4,tpu!=v5", Some(true)),
            ("gpu,!tpu,spot,spot=", Some(true)),
            ("!gpu", Some(false)),
            ("gpu in (t4, a100),tpu notin (v5)", Some(true)),
            ("gpu notin(t4,a100)", Some(false)),
            ("tpu in (v5)", Some(false)),
            ("tpu || gpu=a100,spot", Some(true)),
            ("tpu || gpu=t4", Some(false)),
            (" ", None),
            ("gpu,", None),
            ("gpu ||", None),
            ("=a100", None),
            ("gpu: a100", None),
            ("gpu=a=b", None),
            ("gpu>1", Some(false)),
            ("cores>7, cores < 9", Some(true)),
            ("cores>8 || cores<8 || tpu<1", Some(false)),
            ("cores>=8", None),
            ("gpu in (t4", None),
            ("gpu among (t4)", None),
            (&"a".repeat(MAX_BYTES + 1), None),
        ] {
            assert_eq!(text.parse().ok().map(|it: Selector| it.matches(&labels)), expected, "{text}");
        }
    }
}
