//! d7y's own file, on distributions that generate containerd's configuration and import a directory.

use std::path::Path;

use anyhow::Result;

use super::config_path::{self, Files};
use super::document::Document;
use super::imports::Import;
use super::links::{self, Link};
use super::record::Stage;
use super::stanza::Stanza;

pub struct DropIn {
    /// None removes the file.
    pub text: Option<String>,
    pub links: Vec<Link>,
}

impl DropIn {
    /// `config` is the distribution's file, and `path` is d7y's.
    pub fn new(stanza: &Stanza, stage: Stage, root: &Path, config: &Path, path: &Path) -> Result<Self> {
        let (own, _) = config_path::beside(stanza.version(), root, config, Some(path));
        let mut linked = None;
        let text = match stage {
            Stage::Selected => {
                let mut document = Document::parse(&stanza.alone())?;
                if stanza.uses_transfer_service() {
                    let mut files = Files { main: &mut document, imports: &mut [], latest_backup: &|_| None };
                    linked = files.narrow(&own, &Document::default())?;
                }
                Some(document.to_string())
            }
            Stage::Draining => Some(stanza.plugin_alone()?),
            Stage::Removed => None,
        };
        let old = Import::read(path);
        let recorded = old.as_ref().and_then(|old| config_path::recorded(&old.document));
        let earlier = config_path::directories(root, recorded.unwrap_or_default());
        let linked = config_path::directories(root, &linked.unwrap_or_default());
        Ok(Self { text, links: links::needed(&linked, &earlier) })
    }
}
