use std::sync::Arc;

use crate::context::Context;

/// The networks of this host. Clones are handles to the same ones.
#[derive(Clone)]
pub struct Controller(pub(crate) Arc<Context>);
