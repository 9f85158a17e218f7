//! The parts of a pod's model volume that both the driver and the manager read.

/// The name of the CSI driver.
pub const DRIVER: &str = "d7y.io";

/// Splits the attribute `include` or `exclude` at line ends, and at commas outside braces.
pub fn patterns(attribute: &str) -> Vec<&str> {
    let mut depth = 0_u32;
    let is_separator = |letter: char| {
        depth = match letter {
            '{' => depth.saturating_add(1),
            '}' => depth.saturating_sub(1),
            _ => depth,
        };
        letter == '\n' || (letter == ',' && depth == 0)
    };
    attribute.split(is_separator).map(str::trim).filter(|pattern| !pattern.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_split_outside_braces() {
        assert_eq!(patterns("*.json, *.{bin,pt},\nmy files/\n"), ["*.json", "*.{bin,pt}", "my files/"]);
        assert!(patterns(" ").is_empty());
    }
}
