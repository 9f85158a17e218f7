//! Finds out where a link in an index page leads.

use url::Url;

use crate::error::OriginError;
use crate::origin::Origin;
use crate::web::access::FileAccess;

#[derive(Debug)]
pub struct LinkTarget {
    /// The URL after redirects.
    pub url: Url,
    pub is_html: bool,
    /// True if it has a type, and that is neither HTML nor XHTML.
    pub is_other_type: bool,
}

impl Origin {
    /// Follows the redirects of an HTTP URL without downloading its content.
    ///
    /// # Errors
    /// As [`Self::find_file`].
    pub async fn follow_link(&self, url: &str, access: &FileAccess) -> Result<LinkTarget, OriginError> {
        let client = self.file_client(url, access)?;
        let head = client.head().await?;
        Ok(LinkTarget {
            url: head.answered_by().unwrap_or(&client.url).clone(),
            is_html: head.is_html(),
            is_other_type: head.is_other_type(),
        })
    }
}
