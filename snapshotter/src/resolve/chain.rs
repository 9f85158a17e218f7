use d7y_types::Sha256Digest;

/// The chain id of every layer, bottom first (OCI image specification, config.md, "Layer ChainID").
pub fn chain_ids(diff_ids: &[Sha256Digest]) -> Vec<Sha256Digest> {
    let mut chain: Vec<Sha256Digest> = Vec::with_capacity(diff_ids.len());
    for diff_id in diff_ids {
        chain.push(match chain.last() {
            None => *diff_id,
            Some(below) => Sha256Digest::of(format!("{below} {diff_id}").as_bytes()),
        });
    }
    chain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_ids_follow_the_specification() {
        let digest = |text: &str| Sha256Digest::of(text.as_bytes());
        let (a, b, c) = (digest("a"), digest("b"), digest("c"));
        let ab = Sha256Digest::of(format!("{a} {b}").as_bytes());
        let abc = Sha256Digest::of(format!("{ab} {c}").as_bytes());
        assert_eq!(chain_ids(&[a, b, c]), [a, ab, abc]);
        assert_eq!(chain_ids(&[]), []);
        // Computed with sha256sum.
        assert_eq!(ab.to_string(), "sha256:51c0c8ace48498d6f5fee6b0592cc06f2da0f3cbe09c5a34a97dce85c3889676",);
    }
}
