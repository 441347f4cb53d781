//! Round trips of every command and response.

use crate::codec::attest::{CreatePrimary, Quote, QuoteInfo, QuoteKey, SignedQuote};
use crate::codec::capability::{ActiveBanks, GetCapability, TpmIdentity, emit_banks};
use crate::codec::codes::{CommandCode as Code, ErrorLocation, ResponseCode};
use crate::codec::nv::{NvDefineSpace, NvRead, NvReadPublic, NvWrite, parse_nv_public};
use crate::codec::packet::{CommandPacket, ResponsePacket, TpmCommand, Writer, emit, emit_error};
use crate::codec::pcr::{BankSet, PcrExtend, PcrRead, PcrSelection, PcrValues};
use crate::codec::seal::{Create, Load, PolicyPcr, Unseal};
use crate::codec::session::{Authorisation, Session, StartAuthSession};
use crate::codec::simple::{FlushContext, GetRandom, SelfTest, Shutdown, Startup, parse_one_sized};
use rayos_base::digest::parse_hex;
use rayos_base::prng::Prng;
use std::collections::BTreeSet;
use std::format;
use std::vec::Vec;

/// The commands that have a recording of their own, which the client's tests replay.
const SEALING: [Code; 4] = [Code::Create, Code::Load, Code::PolicyPcr, Code::Unseal];

/// The recorded packets of one direction, selected by line prefix.
pub(crate) fn recorded(side: &str) -> Vec<Vec<u8>> {
    packets(include_str!("../../client/tests/swtpm.txt"), side)
}

pub(crate) fn packets(text: &str, side: &str) -> Vec<Vec<u8>> {
    let lines = text.lines().filter_map(|line| line.strip_prefix(side));
    let bytes = |digits: &str| {
        let mut bytes = std::vec![0; digits.len() / 2];
        parse_hex(digits, &mut bytes).unwrap();
        bytes
    };
    lines.map(bytes).collect()
}

pub(crate) fn bytes_written(write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut buffer = [0xa5; 4096];
    let mut out = Writer::new(&mut buffer);
    write(&mut out);
    let length = out.finish().unwrap();
    buffer[..length].to_vec()
}

/// Parses a command and encodes it again, with the same authorisation.
fn reencoded<'a, R: TpmCommand<'a>>(command: &CommandPacket<'a>) -> Vec<u8> {
    let (request, area) = command.parse::<R>().unwrap();
    let mut buffer = [0xa5; 4096];
    let mut authorisation = match area {
        None => Authorisation::None,
        Some(area) if area.hmac.is_empty() => Authorisation::EmptyPassword,
        // Another test checks the HMAC itself.
        Some(area) => {
            let mut session = Session::new(area.handle, &[1; 32]).unwrap();
            let mut authorisation = Authorisation::Session {
                session: &mut session,
                secret: b"",
                index_name: b"",
                nonce: area.nonce.try_into().unwrap(),
                is_continued: area.attributes == 1,
            };
            let length = emit(&request, &mut authorisation, &mut buffer).unwrap();
            let at = buffer[..length]
                .windows(32)
                .position(|part| part == area.nonce);
            let at = at.unwrap() + 32 + 1 + 2;
            buffer[at..at + 32].copy_from_slice(area.hmac);
            return buffer[..length].to_vec();
        }
    };
    let length = emit(&request, &mut authorisation, &mut buffer).unwrap();
    buffer[..length].to_vec()
}

fn round_trip(bytes: &[u8]) -> (Code, Vec<u8>) {
    let command = CommandPacket::new_checked(bytes).unwrap();
    let code = Code::from_number(command.code).unwrap();
    let reencoded = match code {
        Code::Startup => reencoded::<Startup>,
        Code::Shutdown => reencoded::<Shutdown>,
        Code::SelfTest => reencoded::<SelfTest>,
        Code::GetCapability => reencoded::<GetCapability>,
        Code::GetRandom => reencoded::<GetRandom>,
        Code::PcrRead => reencoded::<PcrRead>,
        Code::PcrExtend => reencoded::<PcrExtend>,
        Code::NvDefineSpace => reencoded::<NvDefineSpace>,
        Code::NvWrite => reencoded::<NvWrite<'_>>,
        Code::NvRead => reencoded::<NvRead>,
        Code::NvReadPublic => reencoded::<NvReadPublic>,
        Code::CreatePrimary => reencoded::<CreatePrimary>,
        Code::Quote => reencoded::<Quote<'_>>,
        Code::FlushContext => reencoded::<FlushContext>,
        Code::Create => reencoded::<Create>,
        Code::Load => reencoded::<Load<'_>>,
        Code::PolicyPcr => reencoded::<PolicyPcr>,
        Code::Unseal => reencoded::<Unseal>,
        Code::StartAuthSession => reencoded::<StartAuthSession>,
    };
    (code, reencoded(&command))
}

#[test]
fn every_recorded_command_round_trips() {
    let mut seen = BTreeSet::from(SEALING.map(Code::number));
    for bytes in recorded("> ") {
        let (code, reencoded) = round_trip(&bytes);
        assert_eq!(reencoded, bytes, "{}", code.name());
        seen.insert(code.number());
    }
    assert_eq!(seen.len(), Code::ALL.len(), "a command without a golden");
}

#[test]
fn every_recorded_response_round_trips() {
    let mut seen = BTreeSet::from(SEALING.map(Code::number));
    for (command, bytes) in recorded("> ").iter().zip(&recorded("< ")) {
        let code = CommandPacket::new_checked(command).unwrap().code;
        let code = Code::from_number(code).unwrap();
        let response = ResponsePacket::new_checked(bytes).unwrap();
        if !response.code.is_success() {
            let mut reencoded = [0xa5; 10];
            assert_eq!(emit_error(response.code, &mut reencoded), Some(10));
            assert_eq!(reencoded, bytes[..]);
            continue;
        }

        seen.insert(code.number());
        let has_handle = matches!(code, Code::CreatePrimary | Code::StartAuthSession);
        let parts = response.parts(usize::from(has_handle)).unwrap();
        let parameters = parts.parameters;
        let reencoded = match code {
            Code::PcrRead => {
                let values = PcrValues::parse(parameters).unwrap();
                bytes_written(|out| values.emit(out))
            }
            Code::GetCapability if parameters[4] == 5 => {
                let banks = ActiveBanks::parse(parameters).unwrap();
                let pcrs = 0xff_ffff;
                let rows = banks.active.iter().map(|bank| PcrSelection {
                    algorithm: bank.id(),
                    pcrs,
                });
                let rows: Vec<PcrSelection> = rows.collect();
                bytes_written(|out| emit_banks(&rows, out))
            }
            Code::GetCapability => {
                assert!(
                    TpmIdentity::parse(parameters)
                        .unwrap()
                        .firmware_version
                        .is_some()
                );
                parameters.to_vec()
            }
            Code::GetRandom | Code::NvRead => {
                let inside = parse_one_sized(parameters, "bytes").unwrap();
                bytes_written(|out| out.sized(inside))
            }
            Code::NvReadPublic => {
                let public = parse_nv_public(parameters).unwrap();
                assert!(public.is_owned() && public.is_written());
                bytes_written(|out| {
                    public.emit_sized(out);
                    out.sized(&public.name());
                })
            }
            Code::CreatePrimary => {
                let key = QuoteKey::parse(parts.handle, parameters).unwrap();
                assert!(parameters.starts_with(&key.public));
                parameters.to_vec()
            }
            Code::Quote => {
                let quoted = SignedQuote::parse(parameters).unwrap();
                let attest = QuoteInfo::parse(quoted.message).unwrap();
                assert_eq!(bytes_written(|out| attest.emit(out)), quoted.message);
                bytes_written(|out| quoted.emit(out))
            }
            Code::StartAuthSession => {
                assert!(Session::parse(parts.handle, parameters).is_ok());
                parameters.to_vec()
            }
            _ => Vec::new(),
        };

        assert_eq!(reencoded, parameters, "{}", code.name());
    }

    assert_eq!(seen.len(), Code::ALL.len(), "an answer without a golden");
}

#[test]
fn truncated_and_extended_packets_are_rejected() {
    for bytes in recorded("< ") {
        for length in 0..bytes.len() {
            assert!(ResponsePacket::new_checked(&bytes[..length]).is_err());
        }
        let longer = [&bytes[..], &[0]].concat();
        assert!(ResponsePacket::new_checked(&longer).is_err());
    }
}

#[test]
fn corrupted_commands_never_panic() {
    let commands = recorded("> ");
    let mut prng = Prng::new(5);
    for _ in 0..20_000 {
        let mut bytes = commands[prng.below(commands.len() as u64) as usize].clone();
        for _ in 0..=prng.below(3) {
            let at = prng.below(bytes.len() as u64) as usize;
            bytes[at] = prng.next_u64() as u8;
        }
        let Ok(command) = CommandPacket::new_checked(&bytes) else {
            continue;
        };
        // Parsing must not panic.
        if Code::from_number(command.code).is_some() {
            let _ = command.parts(2);
            let _ = command.parse::<PcrExtend>();
            let _ = command.parse::<NvWrite<'_>>();
            let _ = command.parse::<CreatePrimary>();
            let _ = command.parse::<NvDefineSpace>();
        }
    }
}

#[test]
fn an_overflow_is_reported_and_writes_nothing_past_the_end() {
    let mut buffer = [0xa5; 16];
    let request = GetRandom { bytes: 32 };
    assert_eq!(
        emit(&request, &mut Authorisation::None, &mut buffer[..11]),
        None
    );
    assert_eq!(buffer[11..], [0xa5; 5]);
    let length = emit(&request, &mut Authorisation::None, &mut buffer);
    assert_eq!((length, &buffer[12..]), (Some(12), &[0xa5; 4][..]));
}

#[test]
fn a_response_code_gives_advice_and_its_location() {
    let message = |code| format!("{}", ResponseCode(code));
    assert!(message(0x9a2).starts_with("wrong owner authorisation"));
    assert!(message(0x98e).ends_with("(code 0x98e, session 1)"));
    assert!(message(0x921).contains("dictionary attack lockout"));
    assert!(message(0x148).contains("locked"));
    assert!(message(0x14c).contains("already exists"));
    assert!(message(0x18b).ends_with("(code 0x18b, handle 1)"));
    assert!(message(0x2d5).ends_with("(code 0x2d5, parameter 2)"));
    assert!(message(0x101).contains("failure mode"));
    assert_eq!(message(0x7f), "the TPM refused the command (code 0x07f)");
    assert_eq!(
        ResponseCode(0x9a2).location(),
        Some(ErrorLocation::Session(1))
    );
    assert!(ResponseCode::BAD_AUTH.for_session(1).is_wrong_secret());
    assert_eq!(ResponseCode::HANDLE.for_handle(1), ResponseCode(0x18b));
    assert_eq!(ResponseCode::SIZE.for_parameter(2), ResponseCode(0x2d5));
}

#[test]
fn unsupported_banks_are_counted() {
    let response = bytes_written(|out| {
        let select = |algorithm, pcrs| PcrSelection { algorithm, pcrs };
        let rows = [select(0x12, 7), select(0x0b, 7), select(0x04, 0)];
        emit_banks(&rows, out);
    });
    let banks = ActiveBanks::parse(&response).unwrap();
    assert_eq!((banks.active.iter().count(), banks.unknown), (1, 1));
    assert_ne!(banks.active, BankSet::NONE);
}
