//! Rows of tests/advisories.md that need a daemon as it was built.

use std::fs;
use std::os::unix::fs::{lchown, symlink};
use std::path::Path;

use crate::daemon::{Daemon, MANAGER};
use crate::running::{Running, check_refusal};

const STRANGER: u32 = 4242;

#[test]
fn cve_2023_27584_no_two_managers_have_the_same_key_and_a_short_one_is_refused() {
    let places = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [one, other] = places.each_ref().map(|place| {
        drop(Running::start(MANAGER.command(place.path(), &[])));
        fs::read(place.path().join("manager/secrets.key")).unwrap()
    });
    assert!(one.len() == 64 && one != other);
    let refused = MANAGER.command(places[0].path(), &["secrets.key=\"abcd\""]).output().unwrap();
    assert_eq!(refused.status.code(), Some(78), "{refused:?}");
}

/// Another user was there first: with the directory, with a link in its place, or with a link in it.
pub fn prepared_directories(daemon: &Daemon) {
    let ways: [fn(&Path, &Path) -> std::io::Result<()>; 3] = [
        |directory, _| fs::create_dir(directory).and_then(|()| lchown(directory, Some(STRANGER), None)),
        |directory, victim| symlink(victim, directory).and_then(|()| lchown(directory, Some(STRANGER), None)),
        |directory, victim| {
            fs::create_dir(directory)?;
            symlink(victim.join("made"), directory.join("lock"))?;
            lchown(directory.join("lock"), Some(STRANGER), None)
        },
    ];
    for (key, prepare) in daemon.directories.iter().flat_map(|key| ways.map(|way| (*key, way))) {
        let place = tempfile::tempdir().unwrap();
        let (directory, victim) = (place.path().join("prepared"), place.path().join("victim"));
        fs::create_dir(&victim).unwrap();
        prepare(&directory, &victim).unwrap();
        let command = daemon.command(place.path(), &[&format!("{key}=@/prepared/")]);
        check_refusal(command, 73, &[key, "belongs to the user 4242", "chown"]);
        assert_eq!(fs::read_dir(victim).unwrap().count(), 0);
    }
}
