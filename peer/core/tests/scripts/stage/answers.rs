//! The answers of parents, scheduler and origin to the actions of the core.

use super::*;

impl Stage {
    /// Says what the core does, and answers it.
    pub fn carry_out(&mut self, action: Action) {
        match action {
            Action::Want(_) => {
                self.is_wanted = true;
                self.say("asks the scheduler");
                self.say_plan();
            }
            Action::Forget(_) => {
                self.is_wanted = false;
                self.say("forgets the task");
            }
            Action::Complain(_, parent) => self.say(format!("complains of {}", parent.address)),
            Action::Accuse(_, parent, charge) => {
                self.say(format!("complains of {} that it {charge:?}", parent.address))
            }
            Action::Offer(_, offer) => self.say(format!("offers the lease as {offer:?}")),
            Action::Holders(_, parents) => {
                let names: String = parents.iter().map(|parent| format!(" {}", parent.address)).collect();
                self.say(format!("knows{names}"));
            }
            Action::Dial(link, parent) => self.dial(link, &parent.address),
            Action::Drop(link) => {
                let name = self.links.remove(&link).unwrap();
                self.say(format!("drops {name}"));
            }
            Action::Bind(link, _) => self.bind(link),
            Action::Rebind(link, _) => {
                self.say(format!("asks {} for its map", self.links[&link]));
                self.bind(link);
            }
            Action::Get(request) => {
                request.pieces.into_iter().for_each(|piece| self.get(request.parent, piece))
            }
            Action::Cancel(link, _, pieces) => {
                self.say(format!("cancels {} at {}", pieces[0], self.links[&link]))
            }
            Action::Opening(_, order) => self.obey(order),
            Action::Release(ReaderId(piece)) => {
                assert!(self.here.contains(&(piece as u32)), "a reader reads a hole\n{}", self.log());
                self.say(format!("serves {piece}"));
            }
            Action::Dismiss(ReaderId(piece)) => self.say(format!("dismisses {piece}")),
            Action::Refuse(ReaderId(piece), _) => self.say(format!("refuses {piece}")),
            Action::TakeStock => {
                self.awaited.into_iter().for_each(|since| self.tell(TaskEvent::Awaited(since)));
                self.feed(Event::Stock(vec![(TASK, self.stock())]));
            }
            Action::Resign(_) => self.say("resigns"),
            Action::LetGo(_) => self.say("lets go"),
            Action::Reply(reply) => self.say(if reply.is_ok() { "agrees" } else { "declines" }),
            Action::Errand(_, errand) => self.run(errand),
            Action::ReadOrigin(_, pieces) => self.read_origin(pieces.wanted),
            Action::Tell(wanted) => {
                self.say(format!("tells {} of {}", self.links[&wanted.parent], wanted.pieces[0]))
            }
            Action::ReadSpan(read) => self.read_span(read),
            Action::Blame(..) => {}
        }
    }

    fn read_origin(&mut self, pieces: std::ops::Range<u32>) {
        self.say(format!("reads the origin from {} to {}", pieces.start, pieces.end));
        let outcome = self.origin.clone().map_or(Ok(()), Err);
        pieces
            .filter(|_| outcome.is_ok())
            .for_each(|piece| self.cue(SOON, Cue::Piece(piece, None, Arrival::Kept)));
        match outcome {
            Err(failure) if failure.message == "unreachable" => {
                self.later(SOON, TaskEvent::OriginUnreachable(failure))
            }
            _ => self.cue(SOON + self.read_takes, Cue::OriginRead(outcome)),
        }
    }

    fn read_span(&mut self, read: d7y_peer_core::SpanRead) {
        self.say(format!("reads the span of {}", read.pieces[0]));
        let outcome = self.origin.clone().map_or(Ok(()), Err);
        let (good, failed) = read.pieces.iter().partition::<Vec<u32>, _>(|_| outcome.is_ok());
        good.into_iter().for_each(|piece| self.cue(SOON, Cue::Piece(piece, None, Arrival::Kept)));
        self.later(SOON, TaskEvent::SpanRead { read, failed, outcome });
    }

    fn dial(&mut self, link: ParentId, name: &str) {
        self.say(format!("dials {name}"));
        match self.silence_of(name) {
            Some(wait) => self.cue(wait, Cue::Event(Event::Link(link, LinkEvent::Unreachable))),
            None => {
                self.links.insert(link, name.to_owned());
                self.cue(SOON, Cue::Event(Event::Link(link, LinkEvent::Connected(name.into()))));
            }
        }
    }

    fn bind(&mut self, link: ParentId) {
        let name = self.links[&link].clone();
        if self.silence_of(&name).is_none() {
            let held = self.actor(&name).holds.clone().map(bits);
            let drips =
                self.actor(&name).condition == Condition::Dripping && self.count(&["asks", &name]) > 0;
            self.cue(
                if drips { Duration::from_millis(900) } else { SOON },
                Cue::Event(Event::Link(link, LinkEvent::Holds(TASK, held))),
            );
        }
    }

    fn get(&mut self, link: ParentId, piece: u32) {
        let name = self.links[&link].clone();
        self.say(format!("gets {piece} from {name}"));
        let Actor { condition, rotten, says, holds } = self.actor(&name).clone();
        let arrival = if condition == Condition::Lying || rotten == Some(piece) {
            Arrival::Rejected
        } else {
            Arrival::Kept
        };
        match condition {
            Condition::Well if !holds.is_some_and(|held| held.contains(&piece)) => {
                self.cue(SOON, Cue::Event(Event::Link(link, LinkEvent::Missing(TASK, piece))))
            }
            Condition::Well | Condition::Lying => self.cue(SOON, Cue::Piece(piece, Some(link), arrival)),
            Condition::Dripping => self.cue(DRIP, Cue::Piece(piece, Some(link), arrival)),
            // And at once that it has it after all.
            Condition::Denying => {
                for event in [LinkEvent::Missing(TASK, piece), LinkEvent::Have(TASK, vec![piece])] {
                    self.cue(SOON, Cue::Event(Event::Link(link, event)));
                }
            }
            Condition::Withholding if says.as_deref() == Some("nonsense") => {
                for second in 0..60 {
                    let nothing = Event::Link(link, LinkEvent::Have(TASK, Vec::new()));
                    self.cue(Duration::from_millis(second * 1000 + 500), Cue::Event(nothing));
                }
            }
            _ => {}
        }
    }

    fn obey(&mut self, order: Order) {
        match order {
            Order::Ask(parent) => {
                self.say(format!("asks {} for the table", parent.address));
                match self.silence_of(&parent.address) {
                    Some(wait) => self.refuse(wait, Refusal::Unreachable(failure("away"))),
                    None => {
                        self.later(SOON, TaskEvent::Opening(Headway::Reached));
                        self.cue(SOON, Cue::Opening(parent.address.to_string()));
                    }
                }
            }
            Order::Read(d7y_peer_core::ReadTerms { replies, is_inherited, is_repeated, .. }) => {
                let whom = if is_inherited { "all" } else { "itself" };
                let then = if is_repeated { "and would again" } else { "once" };
                self.say(format!("reads the origin with {replies} tries for {whom} {then}"));
                match self.origin.clone() {
                    Some(failure) => self.later(SOON, TaskEvent::Opening(Headway::ReadFailed(failure))),
                    None if self.origin_rate.is_some() => self.take_in(0),
                    None => self.cue(SOON, Cue::Table),
                }
            }
            Order::HandOver => {
                self.say("stops reading");
                self.queue.retain(|_, cue| !matches!(cue, Cue::Intake(_)));
            }
            Order::RideOut { counts_followers: true } => self.say("rides it out and counts"),
            Order::RideOut { .. } => self.say("rides it out"),
            Order::Supplied => self.say("tells that it comes"),
            Order::Declined(_) => self.say("tells that it is declined"),
            Order::Leave => {
                self.say("leaves its parent");
                self.queue.retain(|_, cue| !matches!(cue, Cue::Opening(_)));
                self.refuse(SOON, Refusal::Failed(failure("away")));
            }
            Order::GiveUp(failure) => self.say(format!("gives up with {:?}", failure.code)),
        }
    }

    pub(super) fn take_in(&mut self, bytes: u64) {
        let intake = d7y_peer_core::Intake {
            bytes,
            total_bytes: Some(100 << 20),
            waits_for_origin: true,
            is_resumable: self.is_file,
            waiting_peers: 8,
        };
        self.later(Duration::ZERO, TaskEvent::Opening(Headway::Intake(intake)));
        self.cue(d7y_peer_core::policy::INTAKE_EVERY, Cue::Intake(bytes + self.origin_rate.unwrap_or(0) / 2));
    }

    pub(super) fn open_at(&mut self, name: &str) {
        let Actor { condition, says, holds, .. } = self.actor(name).clone();
        match says.as_deref() {
            _ if self.silence_of(name).is_some() => self.refuse(SOON, Refusal::Broken(failure("away"))),
            _ if condition == Condition::Lying => self.refuse(SOON, Refusal::Lied(failure("away"))),
            // Of which the engine tells the core nothing.
            Some("nonsense") => {}
            Some(word @ ("working" | "supplied")) => {
                self.cue(Duration::from_secs(1), Cue::Opening(name.to_owned()));
                let sign = if word == "working" { Sign::Working } else { Sign::Supplied };
                self.tell(TaskEvent::Opening(Headway::Sign(sign)));
            }
            Some(word) => {
                self.tell(TaskEvent::Opening(Headway::Declined(word.to_owned())));
                self.refuse(SOON, Refusal::Failed(failure(word)));
            }
            None if holds.is_none() => self.refuse(SOON, Refusal::Failed(failure("away"))),
            None if self.is_broken => self.refuse(SOON, Refusal::Unkept(failure("away"))),
            None => self.cue(SOON, Cue::Table),
        }
    }

    fn run(&mut self, errand: Errand) {
        match errand {
            Errand::Ask { peer, first } => {
                let first = first.map_or("all".to_owned(), |first| first.to_string());
                self.say(format!("asks {} to read {first}", peer.address));
                let answer = if self.actor(&peer.address).says.is_some() {
                    Consent::Refuses
                } else {
                    Consent::SeesToIt
                };
                let (wait, answer) =
                    self.silence_of(&peer.address).map_or((SOON, answer), |wait| (wait, Consent::Silent));
                if answer != Consent::Silent {
                    self.say(format!("reaches {}", peer.address));
                }
                self.later(wait, TaskEvent::Answered(peer, answer));
            }
            Errand::Gather => {
                self.later(SOON, TaskEvent::Wanted(Lane::Preheat, (0..PIECES).collect()));
                self.later(SOON, TaskEvent::Gathered(self.stock()));
            }
            Errand::TakeSlot => self.later(SOON, TaskEvent::Slot { has_waited: false, stock: self.stock() }),
            Errand::Recheck => self.say("rechecks"),
        }
    }

    /// The time after which a connection to a peer fails; nothing when it answers.
    fn silence_of(&mut self, name: &str) -> Option<Duration> {
        match self.actor(name).condition {
            Condition::Dead | Condition::Absent => Some(SOON),
            Condition::Stopped | Condition::CutOff | Condition::Apart => Some(TIMEOUT),
            _ => None,
        }
    }
}
