//! Certificates and revocation lists that other tools have written or saved.

use std::time::SystemTime;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose as Usage, IsCa, Issuer, KeyIdMethod, KeyPair,
    RevokedCertParams, SerialNumber,
};
use transport::issue::{CertAndKey, Validity};
use transport::{Identity, Refusal, RevocationPaths, TlsPaths};

use crate::support::{Cluster, Node, link, past, replace};

const BOTH: &[Usage] = &[Usage::ServerAuth, Usage::ClientAuth];

/// The serial number of an intermediate authority.
const INTERMEDIATE: u8 = 99;

/// An authority of a company.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    /// Follows the certificates that it issues: its own, if it is an intermediate.
    chain: String,
}

impl Authority {
    fn new(name: &str, parent: Option<&Self>, validity: Validity) -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.serial_number = Some(SerialNumber::from_slice(&[INTERMEDIATE]));
        params.not_before = validity.from.into();
        params.not_after = validity.until.into();
        let certificate = match parent {
            Some(parent) => params.signed_by(&key, &parent.issuer),
            None => params.self_signed(&key),
        };
        let pem = certificate.unwrap().pem();
        let chain = parent.map(|_| pem.clone()).unwrap_or_default();
        Self { issuer: Issuer::new(params, key), pem, chain }
    }

    /// The certificate of the node `n{number}` has that serial number.
    fn node(&self, number: u8, usages: &[Usage]) -> CertAndKey {
        let key = KeyPair::generate().unwrap();
        let mut params =
            CertificateParams::new([format!("n{number}.c1.replica.internal")]).unwrap();
        params.serial_number = Some(SerialNumber::from_slice(&[number]));
        params.extended_key_usages = usages.to_vec();
        let cert_pem = params.signed_by(&key, &self.issuer).unwrap().pem() + &self.chain;
        CertAndKey { cert_pem, key_pem: key.serialize_pem() }
    }

    fn list(&self, number: &[u8], serials: &[u8]) -> rcgen::CertificateRevocationList {
        let entry = |serial: &u8| RevokedCertParams {
            serial_number: SerialNumber::from_slice(&[*serial]),
            revocation_time: SystemTime::now().into(),
            reason_code: Some(rcgen::RevocationReason::KeyCompromise),
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: past().from.into(),
            next_update: past().until.into(),
            crl_number: SerialNumber::from_slice(number),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap()
    }
}

/// A cluster that trusts only the root of a company.
fn company(validity: Validity) -> (Cluster, Authority) {
    let (cluster, root) = (Cluster::new("c1"), Authority::new("root", None, validity));
    let trusted = root.pem.clone() + &cluster.ca.files().cert_pem;
    replace(&cluster.path("ca.pem"), &trusted);
    (cluster, root)
}

fn load(cluster: &Cluster, paths: &TlsPaths) -> Result<Identity, String> {
    Identity::load(paths, cluster.ca.cluster()).map_err(|error| error.to_string())
}

/// Starts the node `n{number}`, which reads lists from the file `n{number}.revoked`.
fn start(cluster: &Cluster, authority: &Authority, number: u8) -> Node {
    let name = format!("n{number}");
    cluster.start_with(&name, |config| {
        let paths = cluster.write(&name, &authority.node(number, BOTH));
        config.identity = load(cluster, &paths).unwrap();
        let given = Some(cluster.path(&format!("{name}.revoked")));
        config.revocation = RevocationPaths { given, kept: None };
    })
}

async fn assert_revoked(node: &Node, credentials: &CertAndKey) {
    let before = node.counters().refused(Refusal::Revoked);
    let reason = node.connect_as(credentials).await.closed().await;
    assert!(reason.contains("its certificate was revoked"), "{reason}");
    node.counted(|counters| counters.refused(Refusal::Revoked) > before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_of_an_intermediate_with_a_number_of_20_bytes_reaches_all_nodes() {
    let (cluster, root) = company(Validity::days(9));
    let team = Authority::new("team", Some(&root), Validity::days(9));
    let (mut a, mut b) = (start(&cluster, &team, 1), start(&cluster, &team, 2));
    link(&mut a, &mut b).await;
    // The later list has the higher number only in its first byte.
    let (earlier, later) = ([0x7e; 20], [[0x7f].as_slice(), &[1; 19]].concat());
    replace(&cluster.path("n1.revoked"), &team.list(&earlier, &[3]).pem().unwrap());
    b.counted(|counters| counters.revoked == 1).await;
    // In DER, as many authorities publish it.
    std::fs::write(cluster.path("n1.revoked"), team.list(&later, &[3, 4]).der()).unwrap();
    b.counted(|counters| counters.revoked == 2).await;
    assert_revoked(&b, &team.node(4, BOTH)).await;
    assert_eq!(b.counters().links_down, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_intermediate_takes_its_certificates_with_it() {
    let (cluster, root) = company(Validity::days(9));
    let team = Authority::new("team", Some(&root), Validity::days(9));
    replace(&cluster.path("n1.revoked"), &root.list(&[1], &[INTERMEDIATE]).pem().unwrap());
    assert_revoked(&start(&cluster, &root, 1), &team.node(2, BOTH)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_intermediate_among_the_trusted_ones_need_not_be_sent() {
    let (cluster, root) = company(Validity::days(9));
    let mut team = Authority::new("team", Some(&root), Validity::days(9));
    team.chain.clear();
    replace(
        &cluster.path("ca.pem"),
        &(root.pem.clone() + &team.pem + &cluster.ca.files().cert_pem),
    );
    replace(&cluster.path("n1.revoked"), &root.list(&[1], &[INTERMEDIATE]).pem().unwrap());
    let (mut a, mut b) = (start(&cluster, &root, 1), start(&cluster, &root, 3));
    link(&mut a, &mut b).await;
    assert_revoked(&a, &team.node(2, BOTH)).await;
}

#[test]
fn a_missing_usage_is_named() {
    let (cluster, root) = company(Validity::days(9));
    for (usage, missing) in [(Usage::ServerAuth, "clientAuth"), (Usage::ClientAuth, "serverAuth")] {
        let message = load(&cluster, &cluster.write("n1", &root.node(1, &[usage]))).unwrap_err();
        assert!(message.contains(&format!("lacks the extended key usage {missing};")), "{message}");
    }
}

#[test]
fn an_expired_intermediate_is_not_blamed_on_the_node() {
    let (cluster, root) = company(Validity::days(9));
    let team = Authority::new("team", Some(&root), past());
    let message = load(&cluster, &cluster.write("n1", &team.node(1, BOTH))).unwrap_err();
    assert!(message.contains("the authority that issued it has expired"), "{message}");
}

#[test]
fn files_that_windows_has_saved_are_read() {
    let (cluster, root) = company(Validity::days(9));
    let saved = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    // The mark is in the middle of a file that was concatenated.
    replace(&cluster.path("ca.pem"), &(saved(&cluster.ca.files().cert_pem) + &saved(&root.pem)));
    let CertAndKey { cert_pem, key_pem } = root.node(1, BOTH);
    let files = CertAndKey { cert_pem: saved(&cert_pem), key_pem: saved(&key_pem) };
    let identity = load(&cluster, &cluster.write("n1", &files)).unwrap();
    replace(&cluster.path("revoked"), &saved(&root.list(&[1], &[3]).pem().unwrap()));
    identity.check_revocations(&cluster.path("revoked")).unwrap();
}
