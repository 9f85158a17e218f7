use std::process::ExitCode;

fn main() -> ExitCode {
    d7y_cli::main(d7y_chassis::version!())
}
