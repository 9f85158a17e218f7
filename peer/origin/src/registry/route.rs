use std::collections::VecDeque;

use crate::error::{FEW, OriginError, Wait};
use crate::net::RetryPolicy;
use crate::read::resume::Retry;
use crate::registry::endpoints::Endpoint;
use crate::registry::token::Target;

/// The hosts that one read asks, in which order and for how long. A mirror that has failed, for whatever reason, is left for the next
/// one, and the last of them for the registry itself, which is asked again as long as there is patience. Where that cannot be reached,
/// perhaps by nobody here, the mirrors that had a passing trouble have another round in between.
pub(crate) struct Route {
    /// The registry itself is the last.
    endpoints: Vec<Endpoint>,
    at: usize,
    /// Mirrors that come after it in this round.
    round: VecDeque<usize>,
    /// Those that may be asked in another one.
    again: VecDeque<usize>,
    /// The number of times in a row that the registry has to be out of reach before the mirrors get another round.
    least_unreached: u32,
    unreached: u32,
    /// The registry at another port, should nobody listen at the usual one.
    elsewhere: Option<Endpoint>,
    /// True when `elsewhere` is asked instead of the usual port.
    is_elsewhere: bool,
    pub retry_policy: RetryPolicy,
}

impl Route {
    /// `endpoints` is not empty.
    pub fn new(endpoints: Vec<Endpoint>, elsewhere: Option<Endpoint>, retry_policy: RetryPolicy) -> Self {
        assert!(!endpoints.is_empty(), "the registry itself is always an endpoint");
        let (at, round) = (0, (1..endpoints.len() - 1).collect());
        let (again, unreached, is_elsewhere) = Default::default();
        let least_unreached = 1;
        Self {
            endpoints,
            at,
            round,
            again,
            least_unreached,
            unreached,
            elsewhere,
            is_elsewhere,
            retry_policy,
        }
    }

    /// The route for another part of the same download. It begins at the endpoint that this one has reached.
    pub fn fork(&self) -> Self {
        let fresh = Self::new(self.endpoints.clone(), self.elsewhere.clone(), self.retry_policy.renewed());
        Self { at: self.at, round: self.round.clone(), is_elsewhere: self.is_elsewhere, ..fresh }
    }

    /// The same without any other endpoint.
    pub fn fork_here(&self) -> Self {
        let elsewhere = self.elsewhere.clone().filter(|_| self.is_elsewhere && !self.is_at_mirror());
        let endpoint = elsewhere.unwrap_or_else(|| self.endpoints[self.at].clone());
        Self::new(vec![endpoint], None, self.retry_policy.renewed())
    }

    /// Without the mirrors: what is asked for is the registry's own.
    pub fn registry_only(mut self) -> Self {
        self.at = self.registry();
        self.round.clear();
        self
    }

    /// One of the mirrors may have sent what is wrong: they are asked where the registry stays out of reach, and not before.
    pub fn registry_first(self) -> Self {
        let again = (0..self.registry()).collect();
        Self { again, least_unreached: FEW, ..self.registry_only() }
    }

    /// True when the endpoint that was asked last is not the registry itself.
    pub fn is_at_mirror(&self) -> bool {
        self.at < self.registry()
    }

    fn registry(&self) -> usize {
        self.endpoints.len() - 1
    }

    /// The endpoint to ask now, after the pause that the last failure called for.
    ///
    /// # Errors
    /// Too many attempts were begun and dropped.
    pub async fn next(&mut self) -> Result<(&Endpoint, &mut RetryPolicy), OriginError> {
        self.retry_policy.due().await;
        let is_registry = self.at == self.registry();
        let elsewhere = self.elsewhere.as_ref().filter(|_| is_registry && self.is_elsewhere);
        let endpoint = elsewhere.unwrap_or(&self.endpoints[self.at]);
        if is_registry {
            self.retry_policy.begin(&endpoint.name)?;
        }
        Ok((endpoint, &mut self.retry_policy))
    }

    /// Repeats `attempt` along this route until it succeeds.
    pub async fn run<T>(
        mut self,
        repository: &str,
        attempt: impl AsyncFnOnce(Target<'_>, &mut RetryPolicy) -> Result<T, OriginError> + Copy,
    ) -> Result<T, OriginError> {
        let at_next = async move |route: &mut Self| {
            let (endpoint, retry_policy) = route.next().await?;
            attempt(Target { endpoint, repository }, retry_policy).await
        };
        self.retry(at_next).await
    }
}

impl Retry for Route {
    /// After a failure: on to the next endpoint at once, or to one that was asked before after a pause, or no further.
    fn after(&mut self, error: OriginError) -> Result<(), OriginError> {
        let was_worthwhile = self.retry_policy.take_worth();
        let endpoint = self.endpoints[self.at].name.as_str();
        if self.is_at_mirror() {
            let is_passing = error.is_transient();
            // Nobody else gives anything.
            if is_passing && was_worthwhile && self.unreached > 0 {
                tracing::debug!(endpoint, %error, "a download from a mirror was interrupted; requesting the rest from the same mirror");
                return Ok(());
            }
            tracing::warn!(endpoint, %error, "a registry mirror failed; trying the next mirror or the registry itself");
            // A silent mirror must not use up the time that the registry has.
            if matches!(error, OriginError::Timeout { wait: Wait::Progress, .. }) {
                self.retry_policy.arrived();
            }
            self.again.extend(is_passing.then_some(self.at));
            self.at = self.round.pop_front().unwrap_or(self.registry());
            return Ok(());
        }
        let is_unreached = matches!(error, OriginError::Connect { .. });
        if is_unreached && self.elsewhere.is_some() {
            self.is_elsewhere = !self.is_elsewhere;
            if self.is_elsewhere {
                self.retry_policy.continue_attempt();
                return Ok(());
            }
        }
        let is_reconnecting = self.retry_policy.is_reconnecting(&error);
        self.retry_policy.back_off(error)?;
        // Mirrors answer, so they are asked only once in each back-off.
        if is_reconnecting {
            return Ok(());
        }
        self.unreached = if is_unreached { self.unreached + 1 } else { 0 };
        if self.unreached >= self.least_unreached {
            self.round = std::mem::take(&mut self.again);
            self.at = self.round.pop_front().unwrap_or(self.at);
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::{OriginConfig, RegistryConfig, RetryConfig};
    use crate::registry::endpoints::Registries;

    pub fn refused() -> OriginError {
        let source = std::sync::Arc::new(std::io::Error::from(std::io::ErrorKind::ConnectionRefused));
        OriginError::Connect { host: "localhost".into(), source }
    }

    fn cut() -> OriginError {
        OriginError::Truncated { host: "any".into(), received: 0, expected: 1, source: None }
    }

    fn gone() -> OriginError {
        let (registry, repository) = ("any".into(), "app".into());
        OriginError::NotFound { registry, repository, detail: Default::default() }
    }

    /// Harbor before a hub that nobody here reaches cut one connection, and the layer was lost.
    #[tokio::test]
    async fn whom_a_read_asks() {
        type Step = (&'static str, u64, fn() -> OriginError);
        let (m, n, hub) = ("m.example", "n.example", "hub.example");
        let cases: &[(&str, &[Step], Option<&str>)] = &[
            ("a registry that answers is stayed with", &[(m, 0, cut), (n, 0, cut), (hub, 0, cut)], Some(hub)),
            ("what it says holds", &[(m, 0, cut), (n, 0, gone), (hub, 0, gone)], None),
            (
                "a mirror that was cut off helps again",
                &[(m, 9999, cut), (n, 0, gone), (hub, 0, refused)],
                Some(m),
            ),
            (
                "and as long as it brings something",
                &[(m, 9999, cut), (n, 0, gone), (hub, 0, refused), (m, 9999, cut), (m, 9999, cut)],
                Some(m),
            ),
            (
                "then the registry is tried again",
                &[(m, 0, cut), (n, 0, cut), (hub, 0, refused), (m, 9999, cut), (m, 0, cut), (n, 0, cut)],
                Some(hub),
            ),
            (
                "who has it not is not asked again",
                &[(m, 0, gone), (n, 0, gone), (hub, 0, refused)],
                Some(hub),
            ),
        ];
        for (what, steps, then) in cases {
            let mirrors = vec![m.to_owned(), n.to_owned()];
            let registry = RegistryConfig { mirrors, ..RegistryConfig::new(hub) };
            let config = OriginConfig { registries: vec![registry], ..OriginConfig::default() };
            let registries = Registries::new(&config, &Default::default()).unwrap();
            let retry =
                RetryConfig { initial_delay: Duration::from_millis(1).into(), ..RetryConfig::default() };
            let retry_policy = RetryPolicy::new(retry, Duration::from_secs(60));
            let mut route = Route::new(registries.endpoints(hub).unwrap(), None, retry_policy);
            let mut last = Ok(());
            for (asked, bytes, error) in *steps {
                last.unwrap();
                assert_eq!(route.next().await.unwrap().0.name, *asked, "{what}");
                route.retry_policy.advanced(*bytes);
                last = route.after(error());
            }
            assert_eq!(last.is_ok(), then.is_some(), "{what}: {last:?}");
            if let Some(then) = then {
                assert_eq!(route.next().await.unwrap().0.name, *then, "{what}");
            }
        }
    }

    /// A registry that is restarted after a mirror has sent something else than the blob.
    #[tokio::test]
    async fn a_doubted_mirror_is_asked_where_the_registry_stays_out_of_reach() {
        let registry =
            RegistryConfig { mirrors: vec!["m.example".into()], ..RegistryConfig::new("hub.example") };
        let config = OriginConfig { registries: vec![registry], ..OriginConfig::default() };
        let registries = Registries::new(&config, &Default::default()).unwrap();
        let retry = RetryConfig { initial_delay: Duration::from_millis(1).into(), ..RetryConfig::default() };
        let retry_policy = RetryPolicy::new(retry, Duration::from_secs(60));
        let mut route =
            Route::new(registries.endpoints("hub.example").unwrap(), None, retry_policy).registry_first();
        for asked in ["hub.example", "hub.example", "hub.example", "m.example", "hub.example"] {
            assert_eq!(route.next().await.unwrap().0.name, asked);
            route.after(refused()).unwrap();
        }
    }

    #[tokio::test]
    async fn a_name_without_its_port_is_asked_at_the_usual_one_too() {
        let registries = Registries::new(&OriginConfig::default(), &Default::default()).unwrap();
        for (name, asked) in [
            ("localhost", ["localhost", "localhost:5000", "localhost", "localhost:5000"]),
            ("localhost:5001", ["localhost:5001"; 4]),
        ] {
            let retry =
                RetryConfig { initial_delay: Duration::from_millis(1).into(), ..RetryConfig::default() };
            let retry_policy = RetryPolicy::new(retry, Duration::from_secs(60));
            let (endpoints, elsewhere) = (registries.endpoints(name).unwrap(), registries.elsewhere(name));
            let mut route = Route::new(endpoints, elsewhere, retry_policy);
            for expected in asked {
                assert_eq!(route.next().await.unwrap().0.name, expected);
                route.after(refused()).unwrap();
            }
        }
    }
}
