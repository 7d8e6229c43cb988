//! Serves both gRPC services on one port. tonic's own router would add a web framework for this.

use std::convert::Infallible;
use std::task::{Context, Poll};

use slotward_proto::control::control_server::{Control, ControlServer};
use slotward_proto::raft::raft_server::{self, Raft, RaftServer};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};

/// The services of a sentinel.
pub(crate) struct Services<R, C> {
    pub(crate) raft: RaftServer<R>,
    pub(crate) control: ControlServer<C>,
}

// Deriving it would require `R` and `C` to be `Clone`, which the servers do not.
impl<R, C> Clone for Services<R, C> {
    fn clone(&self) -> Self {
        Services { raft: self.raft.clone(), control: self.control.clone() }
    }
}

impl<R: Raft, C: Control> Service<Request<Body>> for Services<R, C> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Generated servers are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // A path is `/SERVICE/METHOD`. Each server answers UNIMPLEMENTED to a path that is not its
        // own, which is also the right answer for an unknown service.
        if request.uri().path().split('/').nth(1) == Some(raft_server::SERVICE_NAME) {
            self.raft.call(request)
        } else {
            self.control.call(request)
        }
    }
}
