//! Sessions in Salvo. `docs/use/frameworks.md` lists the crates that this needs.

use replica::{Replica, SameOriginLayer, Session, SessionLayer, shutdown_signal};
use salvo::{conn::tcp::TcpAcceptor, http::ResBody, prelude::*};

async fn run(
    replica: Replica,
    acceptor: TcpAcceptor,
    pages: Router,
) -> Result<(), replica::ServeError> {
    let sessions = tower::ServiceBuilder::new()
        .map_response(|response: axum::response::Response| {
            response.map(|body| ResBody::stream(body.into_data_stream()))
        })
        .layer(SessionLayer::new(&replica))
        .layer(SameOriginLayer::new());
    let router = Router::new()
        .push(Router::with_path("health").get(Health(replica.clone())))
        .push(pages.hoop(sessions.compat()));
    let server = Server::new(acceptor);
    let handle = server.handle();
    let drained = replica.drain_on(shutdown_signal());
    tokio::spawn(async move {
        drained.await;
        handle.stop_graceful(None);
    });
    replica.stop_after(server.try_serve(router)).await
}

/// Call this in your handlers.
async fn session(request: &Request) -> Result<Session, StatusCode> {
    let session = Session::from_extensions(request.extensions()).await;
    session.map_err(|error| replica::Error::from(error).status())
}

struct Health(Replica);

#[handler]
impl Health {
    async fn handle(&self, response: &mut Response) {
        let health = self.0.health();
        let status =
            if health.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        response.status_code(status).render(health.to_string());
    }
}
