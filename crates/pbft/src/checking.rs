//! Signatures are checked elsewhere, many at a time.
//!
//! A message is heard twice. The first time shows whether it says anything new, and on which signatures that rests. It
//! waits until these are checked, and then it is heard again. So what is old or repeated costs no arithmetic.

use crate::credit::Charge;
use crate::machine::Bft;
use crate::message::Message;
use crate::statement::{Signature, Signed, Signer, Statement, Verifier};
use crate::{BFT_UNCHECKED_MAX, EraNumber, Sizes};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::mem;
use rayos_base::time::Instant;

/// More go to the next core.
const SIGNATURES_A_CHECK: usize = 16;

#[derive(Default)]
pub struct Checking {
    waiting: VecDeque<Unchecked>,
    /// Of the message that is being heard.
    checked: Vec<Signed>,
    doubted: Vec<Signed>,
}

struct Unchecked {
    from: Signer,
    message: Message,
    claims: Vec<Signed>,
}

/// Work for any core.
pub struct Check {
    era: EraNumber,
    messages: Vec<Unchecked>,
}

/// Only `Check::run` makes one.
pub struct Checked {
    era: EraNumber,
    valid: Vec<Unchecked>,
    forged: u64,
}

impl Check {
    pub fn signatures(&self) -> usize {
        self.messages.iter().map(|it| it.claims.len()).sum()
    }

    pub fn run(mut self, keys: &dyn Verifier) -> Checked {
        let count = self.messages.len();
        self.messages.retain(|it| are_valid(&it.claims, keys));
        Checked {
            era: self.era,
            forged: (count - self.messages.len()) as u64,
            valid: self.messages,
        }
    }
}

pub fn are_valid(claims: &[Signed], keys: &dyn Verifier) -> bool {
    let is_valid = |it: &Signed| keys.is_valid(it.signer, &it.statement, &it.signature);
    claims.iter().all(is_valid)
}

/// Believes every signature, and notes it.
#[derive(Default)]
struct Claims(RefCell<Vec<Signed>>);

impl Verifier for Claims {
    fn is_valid(&self, signer: Signer, statement: &Statement, signature: &Signature) -> bool {
        self.0.borrow_mut().push(Signed {
            signer,
            statement: *statement,
            signature: *signature,
        });
        true
    }
}

impl Bft {
    /// Is that true? If it takes signatures to know, the answer is no until they are checked.
    pub(crate) fn trust(&mut self, test: impl FnOnce(&dyn Verifier, &Sizes) -> bool) -> bool {
        let claims = Claims::default();
        if !test(&claims, &self.sizes) {
            self.counters.forged += 1;
            return false;
        }
        let (claims, checked) = (claims.0.into_inner(), &self.checking.checked);
        let is_checked = claims == *checked || claims.iter().all(|it| checked.contains(it));
        if !is_checked {
            self.checking.doubted = claims;
        }
        is_checked
    }

    pub(crate) fn is_second_hearing(&self) -> bool {
        !self.checking.checked.is_empty()
    }

    /// Hears a message of which these signatures are right; says which others it needs.
    pub(crate) fn hear_with(
        &mut self,
        from: Signer,
        message: &Message,
        checked: Vec<Signed>,
    ) -> Vec<Signed> {
        self.checking.checked = checked;
        self.hear(from, message.clone());
        mem::take(&mut self.checking.doubted)
    }

    /// The sender pays for signatures that have to be checked, and gets back what was right.
    pub(crate) fn hear_or_hold(&mut self, from: Signer, message: Message, checked: Vec<Signed>) {
        if !self.is_active() {
            return;
        }
        let claims = self.hear_with(from, &message, checked);
        if claims.is_empty() {
            return self.go_on();
        }
        let held = || self.checking.waiting.iter().filter(|it| it.from == from);
        if held().any(|it| it.message == message) {
            return;
        }
        if held().count() == BFT_UNCHECKED_MAX {
            self.counters.ignored += 1;
            return;
        }
        let is_change = matches!(message, Message::ViewChange(_));
        if (!is_change || self.pay(from, Charge::ViewChange))
            && self.pay(from, Charge::Signatures(claims.len()))
        {
            self.checking.waiting.push_back(Unchecked {
                from,
                message,
                claims,
            });
        }
    }

    /// To be run with `keys`, and given to `on_checked`. If it is lost, it is as if its messages were.
    pub fn next_check(&mut self) -> Option<Check> {
        let mut check = Check {
            era: self.state.era,
            messages: Vec::new(),
        };
        while check.signatures() < SIGNATURES_A_CHECK
            && let Some(next) = self.checking.waiting.pop_front()
        {
            check.messages.push(next);
        }
        Some(check).filter(|check| !check.messages.is_empty())
    }

    pub fn on_checked(&mut self, now: Instant, checked: Checked) {
        self.now = now;
        self.counters.forged += checked.forged;
        if checked.era != self.state.era {
            return;
        }
        for it in checked.valid {
            self.credits[it.from.index()].give_back(Charge::Signatures(it.claims.len()));
            self.hear_or_hold(it.from, it.message, it.claims);
        }
    }

    /// Checks what waits on this core.
    pub fn check_here(&mut self) {
        while let Some(check) = self.next_check() {
            self.on_checked(self.now, check.run(&*self.keys));
        }
    }
}
