use std::process::ExitCode;

fn main() -> ExitCode {
    d7y_peer::main(d7y_chassis::version!())
}
