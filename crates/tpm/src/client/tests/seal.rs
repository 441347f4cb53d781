//! Sealing matches a recording of swtpm byte for byte.

use super::*;
use crate::codec::codes::ResponseCode;
use crate::codec::pcr::PcrSelection;
use crate::codec::seal::pcr_policy;
use crate::codec::tests::goldens::packets;
use rayos_base::digest::sha256;

#[test]
fn a_secret_is_unsealed_only_while_the_pcrs_have_the_predicted_values() {
    let side = |prefix| packets(include_str!("swtpm-seal.txt"), prefix).into_iter();
    let mut port = ReplayPort {
        pairs: side("> ").zip(side("< ")).collect(),
        ..ReplayPort::strict()
    };
    let mut client = TpmClient::new(SEED);
    let mut run = |job| run_job(&mut client, &mut port, Instant::ZERO, job).result;
    let secret = [0x5e; 32];
    let selection = PcrSelection::sha256(1 << 4 | 1 << 8);
    let mut predicted = [[0; 32]; 16];
    predicted[8] = sha256(&[&[0; 32], &sha256(&[b"kernel"])]);
    let policy = pcr_policy(selection, &predicted);
    let TpmOutput::Sealed(sealed) = run(TpmJob::Seal { secret, policy }).unwrap() else {
        panic!("nothing was sealed");
    };
    let unseal = |sealed: &[u8]| TpmJob::Unseal {
        sealed: sealed.into(),
        selection,
    };
    let refusal = |result| match result {
        Err(TpmError::Refused { code, .. }) => code.without_location(),
        other => panic!("{other:?}"),
    };
    assert_eq!(refusal(run(unseal(&sealed))), ResponseCode::POLICY_FAIL);
    run(extend(8, b"kernel")).unwrap();
    assert_eq!(run(unseal(&sealed)), Ok(TpmOutput::Unsealed(secret)));

    let mut forged = sealed.clone();
    forged[sealed.windows(32).position(|it| it == policy).unwrap()] ^= 1;
    assert_eq!(refusal(run(unseal(&forged))), ResponseCode::INTEGRITY);
    assert_eq!(run(unseal(&[7; 4000])), Err(TpmError::NotSealed));
    assert!(port.is_exhausted());
}
