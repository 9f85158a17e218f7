//! Small forms of the benchmarks. These tests need root.

mod privileged {
    use anyhow::Result;
    use d7y_bench::bench::cloud;
    use d7y_rig::places::Places;

    /// The benchmark itself fails on wrong bytes.
    #[test]
    fn the_cloud_benchmark_counts_one_copy_from_its_origin() -> Result<()> {
        let samples = cloud::run(&Places::find()?, &cloud::Options::small(vec![cloud::Row::Aria2]))?;
        assert_eq!(samples.median("aria2", cloud::COPIES).map(f64::round), Some(1.0));
        Ok(())
    }
}
