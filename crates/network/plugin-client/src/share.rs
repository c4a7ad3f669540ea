//! Limits the calls that one plugin has open, and so the sockets and the memory that it holds while it hangs.
//!
//! Each kind of call has turns of its own. A plugin that hangs while it creates volumes can still say which ones it has.

use tokio::sync::Semaphore;

/// The call whose answer grows with the number of volumes.
pub(crate) const LIST_METHOD: &str = "VolumeDriver.List";

const MAX_CHANGES: usize = 64;
/// An authorization plugin gets a question for each request to the API, also for those that it makes itself to decide.
const MAX_QUESTIONS: usize = 256;
const MAX_LISTS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Effect {
    List,
    Question,
    /// Creates something, which nobody needs once the client has gone.
    Begin,
    /// Completes or removes something, and is sent even if the client has gone.
    Finish,
}

impl Effect {
    pub fn of(method: &str) -> Self {
        let (_, verb) = method.split_once('.').unwrap_or_default();
        match verb {
            "List" => Self::List,
            "Activate" | "AuthZReq" | "AuthZRes" | "Capabilities" | "EndpointOperInfo" | "Get" => {
                Self::Question
            }
            "GetCapabilities" | "GetDefaultAddressSpaces" | "GwAllocCheck" | "Path" => {
                Self::Question
            }
            "Create" | "CreateEndpoint" | "CreateNetwork" | "Join" | "Mount" => Self::Begin,
            "RequestAddress" | "RequestPool" | "StartLogging" => Self::Begin,
            _ => Self::Finish,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Share {
    creations: Semaphore,
    removals: Semaphore,
    questions: Semaphore,
    lists: Semaphore,
    /// Held while a long answer is parsed, which takes several times its size.
    pub parsing: tokio::sync::Mutex<()>,
}

impl Share {
    pub fn new() -> Self {
        Self {
            creations: Semaphore::new(MAX_CHANGES),
            removals: Semaphore::new(MAX_CHANGES),
            questions: Semaphore::new(MAX_QUESTIONS),
            lists: Semaphore::new(MAX_LISTS),
            parsing: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the turns for a kind of call, and their number.
    pub fn turns(&self, effect: Effect) -> (&Semaphore, usize) {
        match effect {
            Effect::List => (&self.lists, MAX_LISTS),
            Effect::Question => (&self.questions, MAX_QUESTIONS),
            Effect::Begin => (&self.creations, MAX_CHANGES),
            Effect::Finish => (&self.removals, MAX_CHANGES),
        }
    }
}
