//! Numbers that may only shrink.

/// Compares what there is with what is written down: more is a fault, and so is less, until it is written down.
pub fn ratchet(what: &str, table: &str, (now, allowed): (usize, usize)) -> Option<String> {
    match now.cmp(&allowed) {
        std::cmp::Ordering::Equal => None,
        std::cmp::Ordering::Greater => Some(format!("{what}: {now}, and not more than {allowed} ({table})")),
        std::cmp::Ordering::Less => {
            Some(format!("{what}: {now} by now; write that down instead of {allowed} in {table}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_shrunk_is_written_down() {
        assert_eq!(ratchet("a", "t", (5, 5)), None);
        assert!(ratchet("a", "t", (6, 5)).is_some_and(|fault| fault.contains("not more than 5")));
        assert!(ratchet("a", "t", (4, 5)).is_some_and(|fault| fault.contains("write that down")));
    }
}
