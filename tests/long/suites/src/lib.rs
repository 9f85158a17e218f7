//! The long test suites. `cargo xtask NAME` runs a whole suite, and the end-to-end tests run a short form of it.

pub mod chaos;
pub mod histories;
pub mod inside;
pub mod matrix;
pub mod origins;
pub mod preheats;
pub mod upgrade;

/// Returns what `work` prints to standard error. The calling test is run again in a child process for that, and ends here.
#[cfg(test)]
fn stderr_of(work: impl FnOnce()) -> String {
    const IS_CHILD: &str = "D7Y_TEST_CHILD";
    if std::env::var_os(IS_CHILD).is_some() {
        work();
        std::process::exit(0);
    }
    let thread = std::thread::current();
    let args = ["--exact", thread.name().unwrap(), "--nocapture"];
    let output = d7y_rig::command::command(std::env::current_exe().unwrap(), args)
        .env(IS_CHILD, "1")
        .output()
        .unwrap();
    String::from_utf8(output.stderr).unwrap()
}
