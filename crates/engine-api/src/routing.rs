//! axum's `get`, `post` and the like, for handlers of one common type.
//!
//! axum wraps each type of handler in several generic services. For each of them, the compiler
//! proves again that the handler's future is `Send`, down through the engine and the swarm.

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::MethodRouter;
use futures_util::future::BoxFuture;

use crate::backend::Api;

type Answer = BoxFuture<'static, Response>;

#[derive(Clone)]
struct AnyHandler(Arc<dyn Fn(Request, Api) -> Answer + Send + Sync>);

impl Handler<(), Api> for AnyHandler {
    type Future = Answer;

    fn call(self, request: Request, api: Api) -> Answer {
        self.0(request, api)
    }
}

macro_rules! methods {
    ($($method:ident)*) => {$(
        pub fn $method<T>(handler: impl Handler<T, Api, Future = Answer>) -> MethodRouter<Api> {
            let call = move |request, api| handler.clone().call(request, api);
            axum::routing::$method(AnyHandler(Arc::new(call)))
        }
    )*};
}

methods!(any delete get head post put);
