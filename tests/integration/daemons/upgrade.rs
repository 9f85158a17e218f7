//! Today's programs on the files that the programs of earlier releases wrote. The cases are in `tests/compat/upgrade/open-fixture.sh`.

mod privileged {
    use std::process::{Command, Stdio};

    const RELEASES: [&str; 7] =
        ["75fd835", "7c55f28", "1ee44634", "f4b37489", "b4bb11d8", "1bf23e3d", "ddf72d72"];

    fn check(case: &str) {
        check_since(RELEASES[0], case);
    }

    fn check_since(first: &str, case: &str) {
        if !crate::privileged::is_root() {
            return;
        }
        for release in RELEASES.into_iter().skip_while(|release| *release != first) {
            let mut script =
                Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/compat/upgrade/open-fixture.sh"));
            script.arg(&d7y_tests::built().binaries).args([release, case]).stdin(Stdio::null());
            let output = script.output().unwrap();
            assert!(output.status.success(), "{release}: {}", String::from_utf8_lossy(&output.stderr));
        }
    }

    #[test]
    fn old_store_and_snapshots_open_whole() {
        check("node_data");
    }

    #[test]
    fn old_model_volume_mounts_while_its_hub_is_down() {
        check_since("b4bb11d8", "model_volume");
    }

    #[test]
    fn old_public_image_starts_while_its_registry_is_down() {
        check("public_image_offline");
    }

    #[test]
    fn old_private_image_is_refused_once_its_registry_has_refused() {
        check("private_image_revoked");
    }

    #[test]
    fn format_markers_are_raised_only_by_a_successful_start() {
        check("format_markers");
    }

    #[test]
    fn old_manager_database_keeps_its_rows() {
        check("manager_database");
    }

    #[test]
    fn old_configuration_and_login_preheat_an_image() {
        check("cluster_and_login");
    }
}
