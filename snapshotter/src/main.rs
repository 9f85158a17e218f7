use std::process::ExitCode;

fn main() -> ExitCode {
    d7y_snapshotter::main(d7y_chassis::version!())
}
