/// Only a release has the console's files in it, and is built anew when they are.
fn main() {
    let is_release = std::env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_none();
    println!("cargo:rerun-if-changed={}", if is_release { "console/dist" } else { "build.rs" });
    if is_release && !std::path::Path::new("console/dist/index.html").exists() {
        println!("cargo:warning=the manager will have no console: run `cargo xtask console` first");
    }
}
