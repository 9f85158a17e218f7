//! Small forms of the benchmarks. These tests need root.

mod privileged {
    use anyhow::Result;
    use clap::{Args, Command, FromArgMatches};
    use d7y_bench::bench::{cloud, compare};
    use d7y_rig::places::Places;

    /// The benchmark itself fails on wrong bytes.
    #[test]
    fn the_cloud_benchmark_counts_one_copy_from_its_origin() -> Result<()> {
        let samples = cloud::run(&Places::find()?, &cloud::Options::small(vec![cloud::Row::Aria2]))?;
        assert_eq!(samples.median("aria2", cloud::COPIES).map(f64::round), Some(1.0));
        Ok(())
    }

    #[test]
    fn the_comparison_adds_a_warm_start_that_does_not_ask_the_private_registry() -> Result<()> {
        let places = Places::find()?;
        if places.containerd_2().is_none() {
            d7y_skip::test("containerd 2.x, which needs Go");
            return Ok(());
        }
        let words = "compare --systems containerd --private --rounds 1 --nodes 1 --image-slowdown 1 --image-mib 8 --shard-mib 1";
        let matches =
            compare::Options::augment_args(Command::new("compare")).try_get_matches_from(words.split(' '))?;
        let samples = compare::run(&places, &compare::Options::from_arg_matches(&matches)?)?;
        assert_eq!(samples.median("Image: warm", "requests"), Some(0.0));
        assert!(
            samples.median("Image: containerd", "origin MB") >= samples.median("image", cloud::MEGABYTES)
        );
        assert!(samples.median("Image: containerd", "added s").is_some());
        Ok(())
    }
}
