//! What the mount that holds a path allows. For a path that does not exist, its nearest existing ancestor counts.

use std::path::Path;

use rustix::fs::StatVfsMountFlags;

pub fn is_read_only(path: &Path) -> bool {
    has(path, StatVfsMountFlags::RDONLY)
}

pub fn allows_programs(path: &Path) -> bool {
    !has(path, StatVfsMountFlags::NOEXEC)
}

/// Whether programs can be copied there and run.
pub fn takes_programs(path: &Path) -> bool {
    allows_programs(path) && !is_read_only(path)
}

fn has(path: &Path, flag: StatVfsMountFlags) -> bool {
    let nearest = path.ancestors().find_map(|ancestor| rustix::fs::statvfs(ancestor).ok());
    nearest.is_some_and(|stat| stat.f_flag.contains(flag))
}
