//! The proxy's login, and its limit of requests.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::HeaderMap;
use http::header::PROXY_AUTHORIZATION;
use parking_lot::Mutex;

use crate::config::ProxyConfig;
use crate::endpoints::web;

const SECOND: Duration = Duration::from_secs(1);

pub struct Gate {
    /// Hashes compare in constant time.
    login: Option<blake3::Hash>,
    /// The share of a second that one request takes.
    cost: Option<Duration>,
    /// The moment at which all requests so far are paid for; a second ahead at most.
    paid: Mutex<Instant>,
}

impl Gate {
    pub fn new(config: &ProxyConfig, now: Instant) -> Self {
        let login = (!config.login.is_empty()).then(|| blake3::hash(config.login.expose().as_bytes()));
        Self { login, cost: SECOND.checked_div(config.requests_per_second), paid: Mutex::new(now) }
    }

    /// RFC 7617.
    pub fn knows(&self, headers: &HeaderMap) -> bool {
        let given = || {
            let (scheme, login) = web::text(headers, PROXY_AUTHORIZATION)?.split_once(' ')?;
            let login = BASE64_STANDARD.decode(login.trim()).ok()?;
            scheme.eq_ignore_ascii_case("basic").then(|| blake3::hash(&login))
        };
        self.login.is_none() || self.login == given()
    }

    /// Counts a request, unless it is one too many.
    pub fn has_room(&self, now: Instant) -> bool {
        let Some(cost) = self.cost else { return true };
        let mut paid = self.paid.lock();
        let then = now.max(*paid) + cost;
        let has_room = then <= now + SECOND;
        if has_room {
            *paid = then;
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_requests_of_one_second_may_come_at_once_and_no_more_are_saved_up() {
        let began = Instant::now();
        let gate = Gate::new(&ProxyConfig { requests_per_second: 10, ..ProxyConfig::default() }, began);
        let let_in = |ms| (0..99).filter(|_| gate.has_room(began + Duration::from_millis(ms))).count();
        assert_eq!([0, 50, 500, 60_000].map(let_in), [10, 0, 5, 10]);
    }

    /// The example of RFC 7617, section 2.
    #[test]
    fn cve_2025_59350_only_the_whole_login_opens_and_only_as_basic() {
        let login = d7y_chassis::Secret::new("Aladdin:open sesame");
        let gate = Gate::new(&ProxyConfig { login, ..ProxyConfig::default() }, Instant::now());
        let basic = |login: &str| format!("Basic {}", BASE64_STANDARD.encode(login));
        for (header, expected) in [
            ("Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==", true),
            ("bASIC   QWxhZGRpbjpvcGVuIHNlc2FtZQ==", true),
            ("Bearer QWxhZGRpbjpvcGVuIHNlc2FtZQ==", false),
            ("QWxhZGRpbjpvcGVuIHNlc2FtZQ==", false),
            ("Basic Aladdin:open sesame", false),
            ("Basic ", false),
            (&basic("Aladdin:open"), false),
            (&basic("Aladdin:open sesame!"), false),
            (&basic("aladdin:open sesame"), false),
        ] {
            let headers = HeaderMap::from_iter([(PROXY_AUTHORIZATION, web::value(header))]);
            assert_eq!(gate.knows(&headers), expected, "{header}");
        }
    }
}
