//! Commands of a user, on a pipe such as the SSH server hands over.

use rayos_base::time::Duration;
use rayos_base::verdict::Verdict;
use rayos_kernel::security::users::Authenticator;
use rayos_kernel::subsystem::{Login, SharedPipe};
use rayos_sim::World;

/// Runs a command on the first node as the owner of `token`. Returns its output, as an error if the command has failed.
pub fn run_as(world: &mut World, token: &str, line: &str, input: &str) -> Result<String, String> {
    let pipe = SharedPipe::default();
    pipe.borrow_mut().input.extend(input.as_bytes());
    pipe.borrow_mut().has_input_ended = true;

    let users = Authenticator::new(world.kernel(0).cx());
    let caller = users.by_token(&token.as_bytes()[..32]).unwrap();
    world.kernel(0).cx().logins.push(Login {
        pipe: pipe.clone(),
        caller,
        has_terminal: false,
        script: Some(line.into()),
    });
    world.wake(0);

    let has_ended = world.run_until(Duration::from_secs(60), |_| pipe.borrow().verdict.is_some());
    assert!(has_ended, "no answer to {line}");

    let mut pipe = pipe.borrow_mut();
    pipe.is_disconnected = true;
    let mut output = Vec::new();
    output.extend(pipe.output.drain(..));
    output.extend(pipe.errors.drain(..));
    let text = String::from_utf8_lossy(&output).into_owned();
    if pipe.verdict == Some(Verdict::Succeeded) {
        Ok(text)
    } else {
        Err(text)
    }
}
