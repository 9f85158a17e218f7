//! The check of an asker's ticket (`docs/adr/0006`).
//!
//! It is made against what is about to be sent, and never against the name that the asker gives: while a task is opened, its pieces come
//! now from one source and now from another.

use std::sync::Arc;

use d7y_store::StoredTask;
use d7y_transfer::{AccessKey, Channel, Feeder, Open, Opening, Ticket};
use d7y_types::{Content, FailureCode};
use tokio::sync::watch;

use super::Access;
use crate::failure::{OpenFailure, declined, failed};
use crate::origin::can_be_supplied;
use crate::origin::key::KeyKind;
use crate::progress::{self, Progress, Provenance, WORKING_EVERY};

/// An asker's right to the task that it opens. A refusal is the last word to it.
pub enum Pass {
    /// This peer asks for no tickets.
    Member,
    Checked(Box<Check>),
}

pub struct Check {
    access: Arc<Access>,
    /// The asker's name for the task. A signed URL in it can stand in for a ticket.
    asked: Content,
    ticket: Option<Ticket>,
    channel: Channel,
    /// The staged pieces that it was last let at.
    admitted: Option<Arc<Provenance>>,
    /// The registry did not give the key: the asker gets no staged pieces, and is checked by the index.
    is_left_to_index: bool,
}

impl Pass {
    pub fn new(access: &Arc<Access>, open: &Open, channel: Channel) -> Self {
        if !access.asks_for_tickets() {
            return Self::Member;
        }
        let (access, asked, ticket) = (access.clone(), open.content.clone(), open.ticket);
        Self::Checked(Box::new(Check {
            access,
            asked,
            ticket,
            channel,
            admitted: None,
            is_left_to_index: false,
        }))
    }

    /// Ok when the asker may have the index and the pieces of a task that is here. Its opening may still be `running`.
    pub async fn check_task(
        &self,
        task: &Arc<StoredTask>,
        running: Option<watch::Receiver<Progress>>,
        send: &Feeder,
    ) -> Result<(), Opening> {
        let Self::Checked(check) = self else { return Ok(()) };
        let access = &check.access;
        // A task is in the store a moment before it is marked.
        if !access.is_known_public(task)
            && let Some(progress) = running
        {
            let _ = tokio::time::timeout(WORKING_EVERY, progress::outcome(progress)).await;
        }
        if access.is_known_public(task) {
            return Ok(());
        }
        let is_open = async {
            access.is_public_at_hub(task, &check.asked).await
                || access.is_opened_by(task.reference(), &check.asked).await
                || access.is_public(task).await
        };
        check.admit(check.has_ticket(task.reference(), |kind| access.key_of(task, kind)), is_open, send).await
    }

    /// True when the asker may have staged pieces and their seals; false while it is not known how they have come.
    pub async fn check_staged(
        &mut self,
        pieces: Option<&Arc<Provenance>>,
        progress: &watch::Receiver<Progress>,
        send: &Feeder,
    ) -> Result<bool, Opening> {
        let Self::Checked(check) = self else { return Ok(true) };
        let Some(pieces) = pieces.filter(|_| !check.is_left_to_index) else { return Ok(false) };
        if let Provenance::Registry(name) | Provenance::Unknown(name) = &**pieces
            && !check.admitted.as_ref().is_some_and(|admitted| Arc::ptr_eq(admitted, pieces))
        {
            let (access, suppliers) = (&check.access, &check.access.origin_reads.suppliers);
            // A key that another host has supplied would let that host choose it.
            if suppliers.are_needed(name) || access.is_read_by_node(name) {
                check.is_left_to_index = true;
                return Ok(false);
            }
            if matches!(**pieces, Provenance::Registry(_)) {
                access.note_opening_url(name);
            }
            let is_open =
                async { access.is_opened_by(name, &check.asked).await || access.are_public(pieces).await };
            let admitting =
                check.admit(check.has_ticket(name, |kind| access.trusted_key_by(name, kind)), is_open, send);
            // The index has the key, and may be there before a slow registry has answered.
            let admitted = tokio::select! {
                admitted = admitting => admitted,
                _ = progress::outcome(progress.clone()) => return Ok(false),
            };
            // A lent token may end between a layer's first bytes and its key. After a refusal the asker would download the layer too.
            let needs_no_registry = |code| match code {
                FailureCode::Unavailable => true,
                FailureCode::Unauthorized if can_be_supplied(name) => true,
                _ => suppliers.have_supplied(name),
            };
            check.is_left_to_index =
                matches!(admitted, Err(Opening::Failed { code, .. }) if needs_no_registry(code));
            if check.is_left_to_index {
                return Ok(false);
            }
            admitted?;
            check.admitted = Some(pieces.clone());
        }
        Ok(true)
    }
}

impl Check {
    /// True when the asker's ticket is made of one of the keys that open this content.
    async fn has_ticket<F: Future<Output = Result<AccessKey, OpenFailure>>>(
        &self,
        content: &Content,
        key_of: impl Fn(KeyKind) -> F,
    ) -> Result<bool, OpenFailure> {
        for kind in KeyKind::of(content) {
            let key = key_of(*kind).await?;
            if self.ticket.is_some_and(|ticket| key.has_made(ticket, self.asked.task(), self.channel)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The key is worked out only for who has a ticket, and the registry asked as anybody only for who has no right one.
    async fn admit(
        &self,
        is_valid: impl Future<Output = Result<bool, OpenFailure>>,
        is_open: impl Future<Output = bool>,
        send: &Feeder,
    ) -> Result<(), Opening> {
        let mut refusal = Opening::TicketWanted;
        if self.ticket.is_some() {
            match while_asked(is_valid, send).await? {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                // A seed without a login is brought a token for this.
                Err(failure) => refusal = failed(failure),
            }
        }
        if while_asked(is_open, send).await? {
            return Ok(());
        }
        if self.ticket.is_some() && matches!(refusal, Opening::TicketWanted) {
            self.access.parts.metrics.refused_tickets.inc();
        }
        Err(refusal)
    }
}

/// Shows signs of life while a registry takes its time, and ends when the asker has gone.
async fn while_asked<T>(work: impl Future<Output = T>, send: &Feeder) -> Result<T, Opening> {
    let mut work = std::pin::pin!(work);
    loop {
        if let Ok(done) = tokio::time::timeout(WORKING_EVERY, &mut work).await {
            return Ok(done);
        }
        send.send(Opening::Working).await.map_err(|_| declined("the requesting peer disconnected"))?;
    }
}
