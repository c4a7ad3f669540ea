//! gRPC calls to managers: their deadline, and the text of a failure.

use std::time::Duration;

use tonic::{Request, Status};

/// Deadline for connecting to a manager, and for each unary call.
pub(crate) const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// A unary call with its deadline set.
pub(crate) fn with_deadline<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(RPC_TIMEOUT);
    request
}

/// A gRPC failure as Docker's users know it: `rpc error: code = NotFound desc = …`.
pub fn status_text(status: &Status) -> String {
    let code = match status.code() {
        tonic::Code::Cancelled => "Canceled".to_owned(),
        code => format!("{code:?}"),
    };
    format!("rpc error: code = {code} desc = {}", status.message())
}
