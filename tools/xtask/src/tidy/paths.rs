//! The paths that a Rust file names, in `use` statements and in code. Comments, literals and inline test modules are skipped.

/// The paths of one file, each as its segments.
#[derive(Debug, Default)]
pub struct Paths<'a> {
    /// The names that `use` statements bind, and what each stands for.
    pub imports: Vec<(&'a str, Vec<&'a str>)>,
    /// All paths that the file depends on. A re-export is none of them, unless the file's code names it too.
    pub used: Vec<Vec<&'a str>>,
}

impl<'a> Paths<'a> {
    pub fn of(text: &'a str) -> Self {
        let (tokens, mut paths) = (tokens(text), Self::default());
        let (mut rest, mut is_public) = (tokens.as_slice(), false);
        loop {
            rest = match rest {
                [] | ["#", "[", "cfg", "(", "test", ")", "]", "mod", _, "{", ..] => return paths,
                ["pub", "(", _, ")", after @ ..] | ["pub", after @ ..] if after.first() == Some(&"use") => {
                    is_public = true;
                    after
                }
                ["use", after @ ..] => paths.read_use(after, Vec::new(), std::mem::take(&mut is_public)),
                // A field, a method or a declaration is no path.
                ["." | "mod" | "fn", name, after @ ..] if is_word(name) => after,
                [first, after @ ..] if is_word(first) => {
                    let (mut path, mut after) = (vec![*first], after);
                    while let ["::", segment, more @ ..] = after
                        && is_word(segment)
                    {
                        path.push(segment);
                        after = more;
                    }
                    paths.used.push(path);
                    after
                }
                [_, after @ ..] => after,
            };
        }
    }

    /// Reads one tree of a `use` statement that continues `path`, and returns the tokens behind it.
    fn read_use<'t>(
        &mut self,
        tokens: &'t [&'a str],
        mut path: Vec<&'a str>,
        is_public: bool,
    ) -> &'t [&'a str] {
        let (name, after) = match tokens {
            ["{", inner @ ..] => {
                let mut rest = inner;
                loop {
                    rest = match rest {
                        [] => return rest,
                        ["}", after @ ..] => return after,
                        [",", after @ ..] => after,
                        _ => self.read_use(rest, path.clone(), is_public),
                    };
                }
            }
            [segment, "::", after @ ..] => {
                path.push(segment);
                return self.read_use(after, path, is_public);
            }
            [_, "as", name, after @ ..] | [name, after @ ..] => (*name, after),
            [] => return tokens,
        };
        path.extend(Some(tokens[0]).filter(|last| *last != "self"));
        let name = if name == "self" { path.last().copied().unwrap_or(name) } else { name };
        if !is_public {
            self.used.push(path.clone());
        }
        self.imports.push((name, path));
        after
    }
}

fn is_word(token: &str) -> bool {
    token.starts_with(is_in_word)
}

fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Words, `::`, `..` and single characters of punctuation.
fn tokens(mut text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        if let Some(after) = skip_comment_or_literal(text) {
            text = after;
            continue;
        }
        let length = match first {
            _ if is_in_word(first) => text.find(|next| !is_in_word(next)).unwrap_or(text.len()),
            _ if text.starts_with("::") || text.starts_with("..") => 2,
            _ => first.len_utf8(),
        };
        tokens.extend((!first.is_whitespace()).then_some(&text[..length]));
        text = &text[length..];
    }
    tokens
}

/// The text behind the comment, string or character that `text` begins with.
fn skip_comment_or_literal(text: &str) -> Option<&str> {
    let behind = |from: usize, end: &str| text.get(from..)?.split_once(end).map(|(_, after)| after);
    if let Some(raw) = text.strip_prefix('r').or_else(|| text.strip_prefix("br")) {
        let body = raw.trim_start_matches('#');
        let end = format!("\"{}", &raw[..raw.len() - body.len()]);
        return body.strip_prefix('"')?.split_once(&end).map(|(_, after)| after);
    }
    let mut characters = text.chars();
    match (characters.next()?, characters.clone().next()?) {
        ('/', '/') => behind(2, "\n"),
        ('/', '*') => behind(2, "*/"),
        ('\'', '\\') => behind(3, "'"),
        // A lifetime has no closing quote.
        ('\'', _) => (characters.nth(1)? == '\'').then_some(characters.as_str()),
        ('"', _) => loop {
            match characters.next()? {
                '"' => return Some(characters.as_str()),
                '\\' => _ = characters.next(),
                _ => {}
            }
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_paths_in_imports_and_code() {
        let table: [(_, &[_]); 6] = [
            ("use crate::{a::{B, C as D}, e};", &["crate::a::B", "crate::a::C", "crate::e"]),
            ("pub(crate) use a::B; use c::{self, d::*};", &["c::d::*"]),
            ("fn f(x: super::a::B) { S { ..b::c::<u8>() }.d() }", &["super::a::B", "b::c"]),
            ("// a::b\n/* c::d */ f(\"e::f\\\" g::h\", r#\"\" i::j\"#, k::l)", &["k::l"]),
            ("f::<'a>('\"', a::B, '\\'', c::D, '\"')", &["a::B", "c::D"]),
            ("#[cfg(test)]\nmod t;\nuse a::B;\n#[cfg(test)]\nmod tests { use c::D; }", &["a::B"]),
        ];
        for (text, expected) in table {
            let used = Paths::of(text).used.into_iter().filter(|path| path.len() > 1);
            assert_eq!(used.map(|path| path.join("::")).collect::<Vec<_>>(), expected, "{text}");
        }
    }
}
