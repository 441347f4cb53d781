//! Tests that recorded HMACs verify and that flipped bits are detected.

use super::goldens::recorded;
use crate::codec::codes::CommandCode as Code;
use crate::codec::nv::NvPublic;
use crate::codec::packet::{CommandPacket, ResponsePacket};
use crate::codec::session::{Session, StartAuthSession, command_hash};

const SECRET: &[u8] = b"hunter2";

fn handle_count(code: Code) -> usize {
    match code {
        Code::NvDefineSpace => 1,
        _ => 2,
    }
}

/// The recorded exchanges: prior session state, command code, command and response.
fn exchanges() -> std::vec::Vec<(Session, Code, std::vec::Vec<u8>, std::vec::Vec<u8>)> {
    let mut session = None;
    let mut found = std::vec::Vec::new();
    for (command, response_bytes) in recorded("> ").into_iter().zip(recorded("< ")) {
        let packet = CommandPacket::new_checked(&command).unwrap();
        let code = Code::from_number(packet.code).unwrap();
        let response = ResponsePacket::new_checked(&response_bytes).unwrap();

        match code {
            Code::StartAuthSession => {
                let parts = response.parts(1).unwrap();
                let (StartAuthSession { nonce, .. }, _) = packet.parse().unwrap();
                let mut new = Session::parse(parts.handle, parts.parameters).unwrap();
                new.nonce_caller = nonce;
                session = Some(new);
            }
            Code::NvDefineSpace | Code::NvWrite => {
                let now = session.as_mut().unwrap();
                found.push((*now, code, command.clone(), response_bytes.clone()));
                if response.code.is_success() {
                    let area = packet.parts(handle_count(code)).unwrap();
                    now.nonce_caller = area
                        .authorisation
                        .map_or([0; 32], |area| area.nonce.try_into().unwrap_or_default());
                    let parts = response.parts(0).unwrap();
                    assert!(now.verify_response(code, SECRET, &parts), "{}", code.name());
                }
            }
            _ => {}
        }
    }

    found
}

fn is_command_valid(before: &Session, code: Code, command: &[u8], secret: &[u8]) -> bool {
    let handles = handle_count(code);
    let Ok(parts) = CommandPacket::new_checked(command).and_then(|it| it.parts(handles)) else {
        return false;
    };
    let Some(area) = parts.authorisation else {
        return false;
    };
    let mut public = NvPublic::owned(0x0180_5250, 256);
    let is_valid = |public: &NvPublic| {
        let handles = &parts.handles[..handles];
        let hash = command_hash(code, handles, &public.name(), parts.parameters);
        before.clone().verify_command(secret, &hash, &area)
    };
    // The first write changes the index's name, and the recording contains both names.
    is_valid(&public) || {
        public.attributes |= crate::codec::nv::attribute::WRITTEN;
        is_valid(&public)
    }
}

#[test]
fn hmacs_match_those_of_swtpm() {
    let exchanges = exchanges();
    assert_eq!(exchanges.len(), 4);
    for (before, code, command, response_bytes) in exchanges {
        let is_good = ResponsePacket::new_checked(&response_bytes)
            .unwrap()
            .code
            .is_success();
        assert_eq!(is_command_valid(&before, code, &command, SECRET), is_good);
        assert!(!is_command_valid(&before, code, &command, b"hunter3"));
    }
}

#[test]
fn a_flipped_bit_in_a_command_or_response_is_detected() {
    let (before, code, command, response_bytes) = exchanges().swap_remove(0);
    // Skip tag and length. A flip in the command code goes unnoticed, because the check hashes `code` instead.
    for at in (6 * 8)..(command.len() * 8) {
        let mut changed = command.clone();
        changed[at / 8] ^= 1 << (at % 8);
        // The session handle selects the session; the HMAC does not cover it.
        let is_handle = (18..22).contains(&(at / 8));
        let is_code = (6..10).contains(&(at / 8));
        let is_valid = is_command_valid(&before, code, &changed, SECRET);
        assert_eq!(is_valid, is_handle || is_code, "bit {at}");
    }
    let nonce = CommandPacket::new_checked(&command)
        .unwrap()
        .parts(1)
        .unwrap();
    let nonce = nonce.authorisation.unwrap().nonce.try_into().unwrap();
    for at in (10 * 8)..(response_bytes.len() * 8) {
        let mut changed = response_bytes.clone();
        changed[at / 8] ^= 1 << (at % 8);
        let mut session = before;
        session.nonce_caller = nonce;
        let parts = ResponsePacket::new_checked(&changed).unwrap().parts(0);
        let is_valid = parts.is_ok_and(|parts| session.verify_response(code, SECRET, &parts));
        assert!(!is_valid, "bit {at}");
    }
}

#[test]
fn a_response_without_a_session_is_rejected() {
    let mut session = Session::new(0x0200_0000, &[1; 32]).unwrap();
    let bytes = [0x80, 1, 0, 0, 0, 10, 0, 0, 0, 0];
    let parts = ResponsePacket::new_checked(&bytes)
        .unwrap()
        .parts(0)
        .unwrap();
    assert!(!session.verify_response(Code::NvWrite, SECRET, &parts));
    assert!(Session::new(0x0200_0000, &[1; 15]).is_none());
    assert!(Session::new(0x0200_0000, &[1; 33]).is_none());
}
