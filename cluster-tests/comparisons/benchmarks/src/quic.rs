//! QUIC alone, to compare with a node that joins.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result};
use quinn::rustls::RootCertStore;
use quinn::rustls::pki_types::PrivatePkcs8KeyDer;
use quinn::{ClientConfig, Endpoint, ServerConfig};

/// Size of each write to the stream: the same as a repair response.
const WRITE_BYTES: usize = 64 * 1024;

/// Bytes per second that one stream carries between two threads. Each has an endpoint of its own.
pub(crate) fn bulk_rate(bytes: u64) -> Result<f64> {
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let certificate = issued.cert.der().clone();
    let key = PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
    let receiver = ServerConfig::with_single_cert(vec![certificate.clone()], key.into())?;
    let mut trusted = RootCertStore::empty();
    trusted.add(certificate)?;
    let sender = ClientConfig::with_root_certificates(Arc::new(trusted))?;

    let (address, receiving) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        let receives = scope.spawn(move || {
            runtime()?.block_on(async {
                let endpoint = Endpoint::server(receiver, ([127, 0, 0, 1], 0).into())?;
                address.send(endpoint.local_addr()?)?;
                let connection = endpoint.accept().await.context("no connection")?.await?;
                let mut stream = connection.accept_uni().await?;
                while stream.read_chunk(usize::MAX, true).await?.is_some() {}
                connection.close(0_u32.into(), b"received");
                endpoint.wait_idle().await;
                anyhow::Ok(())
            })
        });
        let seconds = runtime()?.block_on(async {
            let endpoint = Endpoint::client(([127, 0, 0, 1], 0).into())?;
            let connecting = endpoint.connect_with(sender, receiving.recv()?, "localhost")?;
            let connection = connecting.await?;
            let started = Instant::now();
            let mut stream = connection.open_uni().await?;
            let block = vec![0; WRITE_BYTES];
            for _ in 0..bytes.div_ceil(WRITE_BYTES as u64) {
                stream.write_all(&block).await?;
            }
            stream.finish()?;
            connection.closed().await;
            anyhow::Ok(started.elapsed().as_secs_f64())
        })?;
        receives.join().ok().context("the receiver panicked")??;
        Ok(bytes as f64 / seconds)
    })
}

fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}
