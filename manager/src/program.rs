//! What the program runs. Here rather than in `main.rs`, where all that is generic would be compiled once more.

use std::process::ExitCode;

use crate::{
    COPY_FROM_SQLITE, Config, DAEMON, RESET_ROOT_PASSWORD, copy_from_sqlite, reset_root_password, start,
};

pub fn main(version: &'static str) -> ExitCode {
    DAEMON
        .act(RESET_ROOT_PASSWORD, |config: Config| async move {
            let password = reset_root_password(&config).await?;
            println!("The password of root is now {}. It is shown only this once.", password.expose());
            Ok(())
        })
        .or_else(|| {
            DAEMON.act(COPY_FROM_SQLITE, |config: Config| async move {
                let rows = copy_from_sqlite(&config).await?;
                println!("Copied {rows} rows. Start the manager with database.url and the same key for stored secrets.");
                Ok(())
            })
        })
        .unwrap_or_else(|| run(version))
}

fn run(version: &'static str) -> ExitCode {
    DAEMON.with_version(version).main(crate::config::Config::preflight, |config, tasks| async move {
        let running = start(config, &tasks).await?;
        if let Some(password) = running.first_password {
            println!(
                "The first user is root, with the password {}. It is shown only this once.",
                password.expose()
            );
        }
        Ok(())
    })
}
