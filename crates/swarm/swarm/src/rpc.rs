//! gRPC calls to managers: their deadline, and the text of a failure.

use std::time::Duration;

use prost::Message;
use tonic::{Request, Status};

/// Deadline for connecting to a manager, and for each unary call.
pub(crate) const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// The slowest link over which a large message still arrives in time, in bytes per second.
const SLOWEST_LINK: usize = 64 << 10;

/// Returns the deadline for a call with this message.
pub(crate) fn time_for(message: &impl Message) -> Duration {
    RPC_TIMEOUT + Duration::from_secs((message.encoded_len() / SLOWEST_LINK) as u64)
}

/// A unary call with its deadline set.
pub(crate) fn with_deadline<T: Message>(message: T) -> Request<T> {
    let time = time_for(&message);
    let mut request = Request::new(message);
    request.set_timeout(time);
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
