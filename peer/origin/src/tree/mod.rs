//! Origins with directories: mounted paths, WebHDFS, FTP and SFTP.
//!
//! A `TreeUrl` is the canonical URL of a path. `TreeClient` lists and reads it through `disk`, `webhdfs`, `ftp` or `sftp`.

pub mod client;
pub mod disk;
pub mod ftp;
pub mod sftp;
pub mod tree_url;
pub mod webhdfs;
