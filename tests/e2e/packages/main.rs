//! The release artifacts, made from the debug programs and read by the tools that users have.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

#[test]
fn packages_work_with_their_tools() -> Result<()> {
    let kubernetes = d7y_skip::tools().with_file_name("kubernetes");
    let is_root = rustix::process::geteuid().is_root() && std::env::var_os("D7Y_TEST_UNPRIVILEGED").is_none();
    let needs = [("root", is_root), ("helm", kubernetes.join("bin/helm").exists())];
    if let Some((missing, _)) = needs.iter().find(|(_, present)| !present) {
        d7y_skip::test(missing);
        return Ok(());
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/packages/artifacts.sh");
    let mut bash = Command::new("setpriv");
    bash.args(["--pdeathsig", "KILL", "bash"]).arg(script);
    bash.env("BIN", &d7y_tests::built().binaries).env("KUBERNETES_TOOLS", kubernetes);
    let status = bash.status()?;
    ensure!(status.success(), "artifacts.sh ended with {status}");
    Ok(())
}
