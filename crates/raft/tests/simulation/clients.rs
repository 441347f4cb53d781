//! Clients that read and write registers and record the history.

use rayos_base::prng::Prng;
use rayos_testkit::history::{
    OPERATIONS_MAX, Operation, RegisterAction, RegisterResult, is_linearizable,
};

/// A request's index in the history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId(pub u32);

/// The answer to a request, or `None` if the request has not taken effect and never will.
pub type RequestOutcome = Option<RegisterResult>;

#[derive(Default)]
pub struct Clients {
    /// The register and operation of each request; `None` if it was refused.
    requests: Vec<(usize, Option<Operation>)>,
    registers: Vec<Vec<u32>>,
    /// Registers that are in use.
    live: Vec<usize>,
    pub written: u64,
    pub read: u64,
}

/// How many registers are in use at the same time.
const LIVE_REGISTERS: usize = 3;

impl Clients {
    pub fn start_request(&mut self, at: u64, prng: &mut Prng) -> RequestId {
        let request = RequestId(self.requests.len() as u32);
        if self.live.len() < LIVE_REGISTERS {
            self.live.push(self.registers.len());
            self.registers.push(Vec::new());
        }
        let index = prng.below(self.live.len() as u64) as usize;
        let register = self.live[index];
        let value = u64::from(request.0) + 1;
        let action = match prng.below(8) {
            0..4 => RegisterAction::Read,
            4..7 => RegisterAction::Write(value),
            _ => RegisterAction::Swap {
                old: self.recent_value(register),
                new: value,
            },
        };
        let operation = Operation {
            action,
            called: at,
            returned: None,
        };
        self.requests.push((register, Some(operation)));
        self.registers[register].push(request.0);
        if self.registers[register].len() == OPERATIONS_MAX {
            self.live.swap_remove(index);
        }
        request
    }

    /// A value that the register may have held recently.
    fn recent_value(&self, register: usize) -> u64 {
        let requests = self.registers[register].iter().rev();
        let mut written = requests.filter_map(|request| match self.requests[*request as usize].1 {
            Some(Operation {
                action: RegisterAction::Write(value),
                returned: Some(_),
                ..
            }) => Some(value),
            _ => None,
        });
        written.next().unwrap_or(0)
    }

    pub fn action(&self, request: RequestId) -> Option<(usize, RegisterAction)> {
        let (register, operation) = &self.requests[request.0 as usize];
        Some((*register, operation.as_ref()?.action))
    }

    pub fn on_request_end(&mut self, at: u64, request: RequestId, outcome: RequestOutcome) {
        let (_, operation) = &mut self.requests[request.0 as usize];
        match outcome {
            None => *operation = None,
            Some(answer) => {
                if let Some(operation) = operation {
                    operation.returned = Some((at, answer));
                }
                match answer {
                    RegisterResult::Value(_) => self.read += 1,
                    _ => self.written += 1,
                }
            }
        }
    }

    /// Checks that every register is linearizable.
    pub fn check(&self) -> Result<(), String> {
        for (register, requests) in self.registers.iter().enumerate() {
            let operations = requests
                .iter()
                .filter_map(|at| self.requests[*at as usize].1);
            // An unanswered read constrains nothing.
            let is_relevant =
                |it: &Operation| it.returned.is_some() || it.action != RegisterAction::Read;
            let operations: Vec<_> = operations.filter(is_relevant).collect();
            if !is_linearizable(&operations) {
                return Err(format!(
                    "register {register} is not linearizable: {operations:#?}"
                ));
            }
        }
        Ok(())
    }
}
