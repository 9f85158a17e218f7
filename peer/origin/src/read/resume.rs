//! The loop that retries an operation, and the stream that uses it to resume a body.

use bytes::Bytes;

use crate::error::OriginError;
use crate::net::RetryPolicy;

/// Decides whether, when and where a failed attempt is repeated.
pub(crate) trait Retry {
    /// Prepares the next attempt, or returns the error that ends the operation.
    fn after(&mut self, error: OriginError) -> Result<(), OriginError>;

    async fn retry<T>(
        &mut self,
        attempt: impl AsyncFnOnce(&mut Self) -> Result<T, OriginError> + Copy,
    ) -> Result<T, OriginError> {
        loop {
            match attempt(self).await {
                Ok(done) => return Ok(done),
                Err(error) => self.after(error)?,
            }
        }
    }
}

/// The policy for a file, which has only one host.
impl Retry for RetryPolicy {
    fn after(&mut self, error: OriginError) -> Result<(), OriginError> {
        self.back_off(error).map_err(OriginError::for_file)
    }
}

/// One protocol's read of a range. It keeps its position, and does not retry.
pub(crate) trait Protocol: Retry {
    type Connection;
    /// Makes one attempt to request the rest. Returns `None` if there is no rest.
    async fn open(&mut self) -> Result<Option<Self::Connection>, OriginError>;
    /// The next bytes, never empty. Returns `None` after the last one, and an error if the connection ends before it.
    async fn read(&mut self, connection: &mut Self::Connection) -> Result<Option<Bytes>, OriginError>;
}

/// A read that continues on a new connection when one fails.
pub(crate) struct Resumed<P: Protocol> {
    pub protocol: P,
    connection: Option<P::Connection>,
    is_finished: bool,
}

impl<P: Protocol> Resumed<P> {
    pub fn new(protocol: P) -> Self {
        Self { protocol, connection: None, is_finished: false }
    }

    pub fn connection(&self) -> Option<&P::Connection> {
        self.connection.as_ref()
    }

    /// Waits for the first response.
    pub async fn connect(mut self) -> Result<Self, OriginError> {
        self.connection = self.protocol.retry(async |protocol| protocol.open().await).await?;
        Ok(self)
    }

    /// The next bytes. Returns `None` after the last one or after an error. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<Option<Bytes>, OriginError> {
        let next = self.retry(async |stream| stream.attempt().await).await;
        if !matches!(next, Ok(Some(_))) {
            (self.is_finished, self.connection) = (true, None);
        }
        next
    }

    pub async fn read_to_end(&mut self) -> Result<Vec<u8>, OriginError> {
        let mut all = Vec::new();
        while let Some(part) = self.next().await? {
            all.extend_from_slice(&part);
        }
        Ok(all)
    }

    async fn attempt(&mut self) -> Result<Option<Bytes>, OriginError> {
        if self.connection.is_none() && !self.is_finished {
            self.connection = self.protocol.open().await?;
        }
        let Some(connection) = &mut self.connection else { return Ok(None) };
        self.protocol.read(connection).await
    }
}

impl<P: Protocol> Retry for Resumed<P> {
    fn after(&mut self, error: OriginError) -> Result<(), OriginError> {
        self.connection = None;
        self.protocol.after(error)
    }
}
