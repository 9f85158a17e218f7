//! The URL to which a registry has redirected a request for a blob. The ranges of one download share it.

use std::sync::Arc;

use parking_lot::Mutex;
use url::Url;

#[derive(Clone, Default)]
pub(crate) struct Storage {
    shared: Arc<Mutex<Redirect>>,
    usage: Usage,
}

#[derive(Default)]
struct Redirect {
    url: Option<Url>,
    has_worked: bool,
    /// The URLs that have failed without ever working, such as one on the registry's host that needs the login.
    failures: u8,
}

/// After this many such URLs, each range begins at the registry.
const MAX_FAILURES: u8 = 2;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Usage {
    /// The stream asks the registry each time.
    #[default]
    Never,
    /// It asks the registry only when the URL fails, for example because it has expired.
    First,
    /// Another peer has lent the URL, so the registry would refuse.
    Only,
}

impl Storage {
    pub fn lent(url: Url) -> Self {
        let redirect = Redirect { url: Some(url), ..Redirect::default() };
        Self { shared: Arc::new(Mutex::new(redirect)), usage: Usage::Only }
    }

    /// The same storage for a further range, which tries the URL first.
    pub fn for_range(&self) -> Self {
        Self { shared: self.shared.clone(), usage: if self.is_lent() { Usage::Only } else { Usage::First } }
    }

    pub fn is_lent(&self) -> bool {
        self.usage == Usage::Only
    }

    /// The URL to request before the registry, if there is one.
    pub fn url(&self) -> Option<Url> {
        let redirect = self.shared.lock();
        redirect.url.clone().filter(|_| self.usage != Usage::Never && redirect.failures < MAX_FAILURES)
    }

    pub fn note_success(&self) {
        self.shared.lock().has_worked = true;
    }

    /// Notes the registry's last redirect. `has_failed` is true if the URL before it was tried in vain.
    pub fn set_url(&self, url: Option<Url>, has_failed: bool) {
        let mut redirect = self.shared.lock();
        let is_useless = has_failed && !redirect.has_worked;
        (redirect.url, redirect.failures) = (url, redirect.failures.saturating_add(is_useless.into()));
    }
}
