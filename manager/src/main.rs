use std::process::ExitCode;

fn main() -> ExitCode {
    d7y_manager::main(d7y_chassis::version!())
}
