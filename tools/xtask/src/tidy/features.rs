//! Modules that exist only with a feature. The tests enable all features, so a misplaced attribute would break only the
//! release build.

use super::sources::Tree;

/// Each gates the module of the same name, and no other.
const FEATURES: [&str; 2] = ["fuzzing", "testing"];

pub fn check(tree: &Tree) -> Vec<String> {
    let roots = tree.with_extension("rs").filter(|(path, _)| path.ends_with("/src/lib.rs"));
    roots.flat_map(|(path, text)| faults(text).map(move |fault| format!("{path}: {fault}"))).collect()
}

fn faults(text: &str) -> impl Iterator<Item = String> {
    text.lines().zip(text.lines().skip(1)).filter_map(|(above, line)| {
        let module = line.trim_start_matches("pub ").strip_prefix("mod ")?.strip_suffix(';')?;
        let gate =
            FEATURES.into_iter().find(|feature| above.contains(&format!("feature = \"{feature}\"")))?;
        (gate != module).then(|| format!("the module {module} is compiled only with the feature {gate}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_gates_only_its_own_module() {
        assert_eq!(faults("mod format;\n#[cfg(feature = \"fuzzing\")]\npub mod fuzzing;").count(), 0);
        assert_eq!(faults("#[cfg(feature = \"fuzzing\")]\nmod format;\npub mod fuzzing;").count(), 1);
    }
}
