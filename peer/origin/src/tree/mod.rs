//! Origins with directories: mounted paths, WebHDFS, FTP and SFTP.

pub mod client;
pub mod disk;
pub mod ftp;
pub mod sftp;
pub mod tree_url;
pub mod webhdfs;
