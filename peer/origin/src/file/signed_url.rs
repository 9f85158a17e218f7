//! The URL of a file, which is replaced when its signature expires.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

/// New URLs in a row that brought no byte. After them the refusal has another cause than an expired signature.
const MAX_FRUITLESS: u32 = 2;
/// No URL is requested for this long after that, because hubs ration such requests and a mount's readers retry.
const PAUSE: Duration = Duration::from_secs(30);

/// Requests a new URL for the same content. Returns `None` if there is none, or if the content has changed.
pub type Renewal = Box<dyn Fn() -> BoxFuture<'static, Option<String>> + Send + Sync>;

/// Clones share the current URL, so that parallel reads cause one renewal.
#[derive(Clone)]
pub struct SignedUrl(Arc<Shared>);

struct Shared {
    current: Mutex<String>,
    renewal: Option<Renewal>,
    fruitless: AtomicU32,
    /// The end of the pause. Locked during a renewal.
    paused_until: tokio::sync::Mutex<Option<Instant>>,
}

impl SignedUrl {
    /// Without a `renewal` the URL never changes.
    pub fn new(url: String, renewal: Option<Renewal>) -> Self {
        let (fruitless, paused_until) = Default::default();
        Self(Arc::new(Shared { current: Mutex::new(url), renewal, fruitless, paused_until }))
    }

    pub fn current(&self) -> String {
        self.0.current.lock().clone()
    }

    /// Replaces a URL that the origin has refused. False when there is no other URL to try.
    pub async fn renew(&self, refused: &str) -> bool {
        let mut paused_until = self.0.paused_until.lock().await;
        if self.current() != refused {
            return true;
        }
        if paused_until.is_some_and(|until| Instant::now() < until) {
            return false;
        }
        if self.0.fruitless.fetch_add(1, Ordering::Relaxed) >= MAX_FRUITLESS {
            self.0.fruitless.store(0, Ordering::Relaxed);
            *paused_until = Some(Instant::now() + PAUSE);
            return false;
        }
        self.refresh().await;
        self.current() != refused
    }

    /// Replaces the URL before it expires. The old one stays if that fails.
    pub async fn refresh(&self) {
        if let Some(renewal) = &self.0.renewal
            && let Some(url) = renewal().await
        {
            *self.0.current.lock() = url;
        }
    }

    /// Records that new bytes of the file have arrived, so that the next refusal counts as an expiry.
    pub fn note_progress(&self) {
        self.0.fruitless.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn signed_url_renewals_are_shared_and_bounded() {
        let signed = AtomicU32::new(1);
        let sign =
            move || std::future::ready(Some(signed.fetch_add(1, Ordering::Relaxed).to_string())).boxed();
        let url = SignedUrl::new("0".into(), Some(Box::new(sign)));
        assert_eq!(tokio::join!(url.renew("0"), url.renew("0")), (true, true));
        assert_eq!(url.current(), "1");
        url.note_progress();
        for (refused, is_renewed) in [("1", true), ("2", true), ("3", false), ("3", false)] {
            assert_eq!(url.renew(refused).await, is_renewed, "{refused}");
        }
        assert!(!SignedUrl::new("0".into(), None).renew("0").await);
    }
}
