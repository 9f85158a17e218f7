//! The entry for fuzzing the parsers of the proxy.

use http::{Method, StatusCode};

use super::rules::{Rules, Target};
use super::sharing;
use crate::config::Config;
use crate::endpoints::web;

/// For `crate::fuzzing`: a request's target, and headers that stand for those of the request and of its answer.
pub fn exercise(uri: &http::Uri, mut headers: http::HeaderMap) {
    static RULES: std::sync::LazyLock<Rules> =
        std::sync::LazyLock::new(|| Rules::new(&Config::default().proxy).expect("the defaults are right"));
    static BLOCKLIST: std::sync::LazyLock<d7y_peer_engine::access::blocklist::Blocklist> =
        std::sync::LazyLock::new(|| {
            let blocklist = d7y_peer_engine::access::blocklist::Blocklist::default();
            blocklist.set(&["^none$".to_owned()]);
            blocklist
        });
    for target in [Method::GET, Method::CONNECT].iter().filter_map(|method| Target::of(method, uri)) {
        assert!(target.uri.host().is_some());
        let _ = (
            BLOCKLIST.has(&target.url),
            RULES.decrypts(&target),
            RULES.apply(&Method::GET, &target, &mut headers),
        );
    }
    let _ = sharing::Head::of(StatusCode::OK, headers.clone()).map(|head| head.suits(&headers));
    assert!(web::ranged(&headers, headers.clone(), 100).1.end() <= 100);
}
