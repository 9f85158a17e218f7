//! Opens what the configuration names and what holds secrets: the identity, the registry client, the database and its key, the certificate for
//! browsers, and the first user.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, anyhow};
use d7y_chassis::config::ConfigError;
use d7y_chassis::durable::{self, Readers};
use d7y_chassis::obstacle::Obstacle;
use d7y_chassis::{Fault, Secret};
use d7y_identity::{Component, Identity, Web};
use d7y_manager_db::entity::audit;
use d7y_manager_db::{Database, DbError, Location, Timestamp, UserRole, Vault};
use d7y_origin::Origin;

use crate::config::{Config, DIRECTORY, DatabaseConfig, origin_faults};
use crate::daemon::{DAEMON, RESET_ROOT_PASSWORD};
use crate::identity;
use crate::manager::KEEP_AUDITS;

/// In the manager's directory.
const DATABASE: &str = "manager.db";
const KEY: &str = "secrets.key";
const BROWSER_CERTIFICATE: &str = "browser.pem";
/// The first user.
const ROOT: &str = "root";

/// Opens the vault with the configured key, or with one that is made once and kept in a file that only its owner reads.
pub(crate) fn vault(config: &Config) -> anyhow::Result<Vault> {
    if let Some(vault) = stored_vault(config)? {
        return Ok(vault);
    }
    let (path, key) = (config.directory.join(KEY), hex::encode(rand::random::<[u8; 32]>()));
    durable::replace(&path, key.as_bytes(), Readers::None).with_context(|| unusable(&path))?;
    Ok(Vault::new(&key)?)
}

/// Like [`vault`], but returns nothing instead of generating a key.
pub(crate) fn stored_vault(config: &Config) -> anyhow::Result<Option<Vault>> {
    let configured = config.secrets.key.expose();
    if !configured.is_empty() {
        return Ok(Some(Vault::new(configured)?));
    }
    let made = config.directory.join(KEY);
    let path = config.secrets.key_file.as_ref().unwrap_or(&made);
    let Some(key) = durable::read(path).with_context(|| unusable(path))? else {
        // Also one that was never synced: nothing was sealed with it.
        if config.secrets.key_file.is_none() && !path.is_symlink() {
            return Ok(None);
        }
        let advice = match path.is_symlink() && !path.exists() {
            true => "it is a link to a missing file; mount that file's volume or restore the key",
            false => "the file contains no key; generate one with `openssl rand -hex 32`",
        };
        return Err(anyhow!(advice).context(unusable(path)));
    };
    Vault::new(&String::from_utf8_lossy(&key)).map(Some).with_context(|| {
        format!(
            "there is no key in {}: restore it from a backup, or move it away and store the credentials again",
            path.display()
        )
    })
}

fn unusable(key_file: &Path) -> String {
    format!("cannot use the key file {} (configuration key secrets.keyFile)", key_file.display())
}

pub(crate) fn open_identity(config: &Config) -> Result<Identity, Obstacle> {
    Identity::open(&config.cluster, DAEMON.name.as_str(), &[Component::Manager], config.grpc.listen.ip())
        .map_err(Obstacle::configured)
}

pub(crate) fn open_origin(config: &Config) -> Result<Origin, ConfigError> {
    Origin::guarded(config.origin.clone())
        .map(Origin::remembering_manifests)
        .map_err(|error| ConfigError::Faults(origin_faults(&error.0)))
}

pub(crate) async fn open_database(location: &Location) -> anyhow::Result<Database> {
    if let Location::File(path) = location {
        close_to_others(path);
    }
    Database::at(location).await.map_err(|error| database_error(error, location))
}

/// Gives a newer SQLite database the exit code for data of another version.
pub(crate) fn database_error(error: DbError, location: &Location) -> anyhow::Error {
    match (error, location) {
        (DbError::Newer { found, .. }, Location::File(path)) => {
            Obstacle::Version { path: path.clone(), found, expected: Database::version() }.into()
        }
        (other, _) => other.into(),
    }
}

/// The server of `database.url` or its file, else the file in the manager's directory.
pub(crate) fn database(config: &Config) -> Result<Location, ConfigError> {
    let fault = |key, problem: String| ConfigError::Faults(vec![Fault::new(key, problem)]);
    let (key, url) = match &config.database.url_file {
        Some(path) => ("database.urlFile", fs::read_to_string(path)),
        None if !config.database.url.is_empty() => {
            ("database.url", Ok(config.database.url.expose().to_owned()))
        }
        None => return Ok(Location::File(config.directory.join(DATABASE))),
    };
    let url = url.map_err(|error| fault(key, format!("cannot be read: {error}")))?;
    d7y_chassis::config::secret_in(&url)
        .unwrap_or_default()
        .trim()
        .parse::<Location>()
        .map_err(|error| fault(key, error.to_string()))
}

/// The database has hashes of passwords, and SQLite gives its journals the mode that it has. What is in the way here, its opening says.
fn close_to_others(path: &Path) {
    // One that is there is not opened: closing it would end this process's locks on it (fcntl(2)).
    let _ = File::options().write(true).create_new(true).mode(0o600).open(path);
    let _ = fs::set_permissions(path, Permissions::from_mode(0o600));
}

/// Without `rest.certificate` browsers are shown one that is made once, so that their users accept it once.
pub(crate) fn web(config: &Config, identity: &Identity) -> anyhow::Result<Web> {
    if let Some(web) = stored_web(config, identity)? {
        return Ok(web);
    }
    let path = config.directory.join(BROWSER_CERTIFICATE);
    durable::replace(&path, Web::self_signed(Component::Manager)?.as_bytes(), Readers::None)
        .with_context(|| format!("cannot write {}", path.display()))?;
    stored_web(config, identity)?.with_context(|| format!("{} was removed during the start", path.display()))
}

/// Like [`web`], but returns nothing instead of generating a certificate.
pub(crate) fn stored_web(config: &Config, identity: &Identity) -> anyhow::Result<Option<Web>> {
    let web =
        Web::open(identity, &config.rest.certificate, &config.rest.key).map_err(Obstacle::configured)?;
    if !config.rest.certificate.as_os_str().is_empty() || !web.is_encrypted() {
        return Ok(Some(web));
    }
    let path = config.directory.join(BROWSER_CERTIFICATE);
    let remedy = || format!("cannot use {}; delete it to have a new one generated", path.display());
    if durable::read(&path).with_context(remedy)?.is_none() {
        return Ok(None);
    }
    web.with_fallback(&path).map(Some).with_context(remedy)
}

/// Makes the user `root` when there is no user yet. Returns the password when it was made up here.
pub(crate) async fn first_user(db: &Database, config: &Config) -> anyhow::Result<Option<Secret>> {
    if db.has_users().await? {
        return Ok(None);
    }
    let configured = config.initial_root_password.clone();
    let made_up = configured.is_empty().then(|| Secret::new(identity::random_password()));
    let password = made_up.clone().unwrap_or(configured);
    let hash = identity::hash_password(password).await?;
    match db.add_user(ROOT, &hash, UserRole::Root, Timestamp::now()).await {
        // By another replica, just now.
        Err(DbError::Taken) => Ok(None),
        added => Ok(added.map(|_| made_up)?),
    }
}

/// Gives the user `root` a new password and all rights again. Works on the database, so that it needs no running manager
/// and minds none.
pub async fn reset_root_password(config: &Config) -> anyhow::Result<Secret> {
    let path = config.directory.join(DATABASE);
    anyhow::ensure!(
        path.exists() || config.database != DatabaseConfig::default(),
        "there is no database at {}: name the manager's configuration with --config, or start the manager once",
        path.display()
    );
    let db = open_database(&database(config)?).await?;
    let password = Secret::new(identity::random_password());
    let hash = identity::hash_password(password.clone()).await?;
    let record = audit::Model {
        created_at: Timestamp::now().0,
        credential: "the manager's configuration".to_owned(),
        method: "RUN".to_owned(),
        path: format!("--{}", RESET_ROOT_PASSWORD.flag),
        status: 200,
        ..Default::default()
    };
    db.add_audit(record, KEEP_AUDITS).await?;
    db.restore_root(ROOT, &hash, Timestamp::now()).await?;
    db.close().await?;
    Ok(password)
}

/// Copies the SQLite database to the configured server. Returns the number of rows.
pub async fn copy_from_sqlite(config: &Config) -> anyhow::Result<u64> {
    let lock = d7y_chassis::obstacle::lock(&config.directory, DIRECTORY);
    let rows = d7y_manager_db::copy_to_postgres(&config.directory.join(DATABASE), &database(config)?).await?;
    if matches!(lock, Err(Obstacle::Twice { .. })) {
        eprintln!(
            "warning: a manager is still running on SQLite; changes that it makes from now on are not in the copy"
        );
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_to_a_missing_key_is_not_replaced_with_a_new_key() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let link = directory.path().join(KEY);
        std::os::unix::fs::symlink("unmounted/key", &link)?;
        let config = Config { directory: directory.path().into(), ..Config::default() };
        let error = vault(&config).err().map(|error| format!("{error:#}")).unwrap_or_default();
        assert!(error.contains("a link to a missing file") && link.is_symlink(), "{error}");
        Ok(())
    }
}
