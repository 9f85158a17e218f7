//! Debian's PostgreSQL and MariaDB, started for a test or a bench.
//!
//! A [`Server`] listens on a Unix socket in a directory of its own, and never runs as root. A shell stands between it and
//! this process: when its input ends, however this process has ended, it stops the server and removes the directory.
//!
//! Tests that open their database at [`url_of_this_run`] run on SQLite, and by [`also_on_servers`] once more on each server.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use sea_orm::ConnectionTrait;

/// The environment variable with the server that this run of tests is for.
const SERVER: &str = "D7Y_TEST_DATABASE";
const NOBODY: u32 = 65534;
const START: Duration = Duration::from_secs(120);
/// Takes a directory, a signal and a command. A line of input stops the command, the next starts it again.
const KEEPER: &str = r#"directory=$1 signal=$2; shift 2; trap '' PIPE
while :; do
    "$@" </dev/null >>"$directory/log" 2>&1 & server=$!
    read -r _; more=$?
    kill -"$signal" $server; wait $server
    [ $more = 0 ] && echo && read -r _ || break
done 2>/dev/null
rm -rf "$directory""#;

/// A kind of server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dbms {
    Postgres,
    MariaDb,
}

/// The fate of commits in a power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Commits {
    Synced,
    Cached,
}

/// A running server, until it is dropped.
#[derive(Debug)]
pub struct Server {
    dbms: Dbms,
    directory: PathBuf,
    keeper: Child,
}

/// Two tests that run all others with this in their names again, on PostgreSQL and on MariaDB.
#[macro_export]
macro_rules! also_on_servers {
    ($filter:expr) => {
        #[test]
        fn again_on_postgresql() {
            $crate::run_again($crate::Dbms::Postgres, $filter);
        }

        #[test]
        fn again_on_mariadb() {
            $crate::run_again($crate::Dbms::MariaDb, $filter);
        }
    };
}

/// The work of [`also_on_servers`].
///
/// # Panics
/// One of the tests fails.
pub fn run_again(dbms: Dbms, filter: &str) {
    let Some(server) = Server::for_test(dbms) else { return };
    let mut tests = Command::new(std::env::current_exe().expect("a test is a program"));
    let ran = tests.args([filter, "--skip", "again_on_"]).env(SERVER, server.url()).output();
    let ran = ran.expect("this program runs");
    let said = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned();
    assert!(ran.status.success() && !said.contains(" 0 passed"), "on {dbms:?}: {said}");
}

/// An empty database on the server that this run of tests is for; None in the run for SQLite.
///
/// # Panics
/// The server refuses.
pub async fn url_of_this_run() -> Option<String> {
    static MADE: AtomicU32 = AtomicU32::new(0);
    let server = std::env::var(SERVER).ok()?;
    let name = format!("test_{}_{}", std::process::id(), MADE.fetch_add(1, Ordering::Relaxed));
    execute(&server, &format!("CREATE SCHEMA {name}")).await.expect("the server makes a schema");
    Some(match server.starts_with("postgres") {
        true => format!("{server}&options=-csearch_path%3D{name}"),
        false => server.replace("/d7y?", &format!("/{name}?")),
    })
}

/// Runs SQL in a connection of its own.
///
/// # Errors
/// The server refuses.
pub async fn execute(url: &str, sql: &str) -> Result<()> {
    let connection = sea_orm::Database::connect(url).await?;
    connection.execute_unprepared(sql).await?;
    Ok(connection.close().await?)
}

impl Server {
    /// None, and the test counts as skipped, where the machine has no such server.
    ///
    /// # Panics
    /// It has one that does not start.
    pub fn for_test(dbms: Dbms) -> Option<Self> {
        if dbms.program(&unpacked()).or_else(|| dbms.program(Path::new("/"))).is_none() {
            d7y_skip::test(format!("{dbms:?}"));
            return None;
        }
        Some(Self::start(dbms, Commits::Cached).expect("the server starts"))
    }

    /// # Errors
    /// The machine has no such server, or it does not start.
    pub fn start(dbms: Dbms, commits: Commits) -> Result<Self> {
        let place = tempfile::Builder::new().prefix("d7y-db").tempdir()?;
        let directory = place.path().to_owned();
        // The server's account may be unable to reach the target directory.
        if dbms.program(&unpacked()).is_some() {
            run(Command::new("cp").arg("-r").arg(unpacked().join("usr")).arg(&directory))?;
        }
        let program = dbms.program(&directory).or_else(|| dbms.program(Path::new("/")));
        let program = program.with_context(|| format!("{dbms:?} is not installed"))?;
        fs::create_dir_all(directory.join(if dbms == Dbms::MariaDb { "data/d7y" } else { "data" }))?;
        if rustix::process::geteuid().is_root() {
            run(Command::new("chown").args(["-R", &NOBODY.to_string()]).arg(&directory))?;
        }
        if dbms == Dbms::Postgres {
            let init =
                "--no-sync --auth=trust --username=d7y --encoding=UTF8 --locale=C.UTF-8 --wal-segsize=1 data";
            run(unprivileged(&program.with_file_name("initdb"), &directory).args(init.split(' ')))?;
        }
        let mut keeper = unprivileged(Path::new("/bin/sh"), &directory);
        let signal = if dbms == Dbms::Postgres { "QUIT" } else { "TERM" };
        keeper.args(["-c", KEEPER, "sh"]).arg(&directory).arg(signal).arg(program);
        keeper.args(dbms.arguments(&directory, commits).split(' '));
        let keeper = keeper.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn()?;
        let server = Self { dbms, directory: place.keep(), keeper };
        server.wait_until_ready()?;
        Ok(server)
    }

    /// Of its one database, by its socket.
    pub fn url(&self) -> String {
        match self.dbms {
            Dbms::Postgres => {
                format!("postgres://d7y@localhost:5432/postgres?host={}", self.directory.display())
            }
            Dbms::MariaDb => format!("mysql://admin@localhost/d7y?socket={}", self.socket().display()),
        }
    }

    /// The URL of an empty database whose tables lie on another disk; the server's journal does not.
    ///
    /// # Errors
    /// The server's account cannot be given a directory there.
    pub async fn url_of_one_on(&self, disk: &Path) -> Result<String> {
        let tables = disk.join("tables");
        run(unprivileged(Path::new("mkdir"), disk).arg(&tables))?;
        if self.dbms == Dbms::Postgres {
            execute(&self.url(), &format!("CREATE TABLESPACE other LOCATION '{}'", tables.display())).await?;
            return Ok(format!("{}&options=-cdefault_tablespace%3Dother", self.url()));
        }
        std::os::unix::fs::symlink(tables, self.directory.join("data/other"))?;
        execute(&self.url(), "SET GLOBAL innodb_file_per_table = 1").await?;
        Ok(self.url().replace("/d7y?", "/other?"))
    }

    pub fn socket(&self) -> PathBuf {
        self.directory.join(if self.dbms == Dbms::Postgres { ".s.PGSQL.5432" } else { "socket" })
    }

    /// Ends it: PostgreSQL as a crash does, MariaDB in order.
    ///
    /// # Errors
    /// Its shell has gone.
    pub fn stop(&mut self) -> Result<()> {
        self.tell_keeper()?;
        self.keeper.stdout.as_mut().context("it is piped")?.read_exact(&mut [0])?;
        Ok(fs::remove_file(self.directory.join("log"))?)
    }

    /// After [`Self::stop`].
    ///
    /// # Errors
    /// It does not start.
    pub fn restart(&mut self) -> Result<()> {
        self.tell_keeper()?;
        self.wait_until_ready()
    }

    fn tell_keeper(&mut self) -> Result<()> {
        Ok(self.keeper.stdin.as_mut().context("it is piped")?.write_all(b"\n")?)
    }

    fn wait_until_ready(&self) -> Result<()> {
        let ready = if self.dbms == Dbms::Postgres { "ready to accept" } else { "ready for connections" };
        let began = Instant::now();
        loop {
            let log = fs::read_to_string(self.directory.join("log")).unwrap_or_default();
            if log.contains(ready) && UnixStream::connect(self.socket()).is_ok() {
                return Ok(());
            }
            ensure!(began.elapsed() < START, "{:?} has not started: {log}", self.dbms);
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Ends its input first.
        let _ = self.keeper.wait();
    }
}

impl Dbms {
    fn program(self, root: &Path) -> Option<PathBuf> {
        let found = match self {
            Self::Postgres => {
                let versions = fs::read_dir(root.join("usr/lib/postgresql")).ok()?.flatten();
                versions.map(|version| version.path().join("bin/postgres")).filter(|path| path.exists()).max()
            }
            Self::MariaDb => Some(root.join("usr/sbin/mariadbd")),
        };
        found.filter(|path| path.exists())
    }

    fn arguments(self, directory: &Path, commits: Commits) -> String {
        let directory = directory.display();
        let unsynced = |arguments| if commits == Commits::Cached { arguments } else { "" };
        match self {
            Self::Postgres => format!("-D data -k {directory} -c listen_addresses={}", unsynced(" -F")),
            Self::MariaDb => format!(
                "--no-defaults --datadir={directory}/data --socket={directory}/socket --tmpdir={directory} \
                 --skip-networking --skip-grant-tables --innodb-log-file-size=16M --innodb-use-native-aio=0 \
                 --innodb-file-per-table=0 --max-connections=500{}",
                unsynced(" --debug-no-sync --innodb-flush-method=nosync --innodb-flush-log-at-trx-commit=2")
            ),
        }
    }
}

/// The place where `cargo xtask test` unpacks PostgreSQL, whose installation would start a service.
fn unpacked() -> PathBuf {
    d7y_skip::tools().join("postgresql")
}

fn unprivileged(program: &Path, directory: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(directory).env_clear().env("PATH", "/usr/bin:/bin");
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

fn run(command: &mut Command) -> Result<()> {
    let ran = command.output().with_context(|| format!("cannot run {command:?}"))?;
    if !ran.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&ran.stderr));
    }
    Ok(())
}
