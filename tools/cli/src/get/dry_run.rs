//! `--dry-run`: lists the files and their sizes.

use anyhow::Result;
use d7y_command::table::{amount, counted};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Getter;
use crate::source::found::Found;
use crate::source::{origin, pinned};

impl Getter<'_> {
    pub(super) async fn list(&self) -> Result<()> {
        let Self { source, choice, .. } = self;
        let files = match source.file().filter(|_| !choice.recursive) {
            Some(name) if !source.is_prefix(choice).await => {
                vec![source.find(name, self.args.url(), choice).await?]
            }
            _ => self.choose().await?,
        };
        let origin = origin(choice)?;
        let length = async |file: &Found| match file.version.bytes {
            None => anyhow::Ok(source.identify(&origin, &source.locate(file).await?).await?.version.bytes),
            listed => Ok(listed),
        };
        let lengths: Vec<_> =
            stream::iter(&files).map(length).buffered(pinned::SIDE_BY_SIDE).try_collect().await?;
        for (file, bytes) in files.iter().zip(&lengths) {
            println!(
                "{:>9}  {}",
                bytes.map_or("unknown".into(), amount),
                file.path.to_string_lossy().escape_debug()
            );
        }
        let bytes = lengths.into_iter().flatten().fold(0, u64::saturating_add);
        eprintln!("Total: {} ({})", counted(files.len(), "file"), amount(bytes));
        Ok(())
    }
}
