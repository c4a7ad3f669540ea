//! All objects of one kind, by id.

use std::ops::Index;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

/// An id as the key of an ordered map. Those of up to 30 bytes, as SwarmKit's are, come first and need no memory of their own: a map
/// of many tasks copies and compares lots of them for each change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Id {
    /// The first eight bytes, which decide nearly all comparisons; the others; and the length.
    Short(u64, [u8; 22], u8),
    Long(Arc<str>),
}

impl Id {
    /// The first one in the order.
    pub const MIN: Self = Self::Short(0, [0; 22], 0);
}

impl From<&str> for Id {
    fn from(id: &str) -> Self {
        let mut bytes = [0; 30];
        match (bytes.get_mut(..id.len()), u8::try_from(id.len())) {
            (Some(start), Ok(length)) => {
                start.copy_from_slice(id.as_bytes());
                let [a, b, c, d, e, f, g, h, rest @ ..] = bytes;
                Self::Short(u64::from_be_bytes([a, b, c, d, e, f, g, h]), rest, length)
            }
            _ => Self::Long(id.into()),
        }
    }
}

/// All objects of one kind, ordered by id. Copies share what they have in common.
#[derive(Clone, Debug)]
pub struct Objects<T>(OrdMap<Id, Stored<T>>);

#[derive(Debug)]
struct Stored<T>(Arc<T>);

impl<T> Clone for Stored<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// Most comparisons are of an object with itself.
impl<T: PartialEq> PartialEq for Stored<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
    }
}

impl<T> Objects<T> {
    pub fn get(&self, id: &str) -> Option<&Arc<T>> {
        self.by_id(&id.into())
    }

    pub(crate) fn by_id(&self, id: &Id) -> Option<&Arc<T>> {
        self.0.get(id).map(|stored| &stored.0)
    }

    pub fn contains_key(&self, id: &str) -> bool {
        self.get(id).is_some()
    }

    /// Whether one is an unchanged copy of the other.
    pub fn is_same(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Arc<T>> {
        self.0.values().map(|stored| &stored.0)
    }

    pub fn ids(&self) -> impl Iterator<Item = &Id> {
        self.0.keys()
    }

    pub(crate) fn insert(&mut self, id: &str, object: Arc<T>) -> Option<Arc<T>> {
        let old = self.0.insert(id.into(), Stored(object));
        old.map(|stored| stored.0)
    }

    pub(crate) fn remove(&mut self, id: &str) -> Option<Arc<T>> {
        self.0.remove(&Id::from(id)).map(|stored| stored.0)
    }
}

impl<T: PartialEq> Objects<T> {
    /// Returns what differs in `newer`, as pairs of the old and the new object. Skips the parts that both share.
    pub(crate) fn diff<'a>(
        &'a self,
        newer: &'a Self,
    ) -> impl Iterator<Item = (Option<&'a Arc<T>>, Option<&'a Arc<T>>)> {
        self.0.diff(&newer.0).map(|item| match item {
            DiffItem::Add(_, new) => (None, Some(&new.0)),
            DiffItem::Update { old, new } => (Some(&old.1.0), Some(&new.1.0)),
            DiffItem::Remove(_, old) => (Some(&old.0), None),
        })
    }
}

impl<T> Default for Objects<T> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<T, I: AsRef<str> + ?Sized> Index<&I> for Objects<T> {
    type Output = Arc<T>;

    fn index(&self, id: &I) -> &Arc<T> {
        &self.0[&Id::from(id.as_ref())].0
    }
}

impl<T> FromIterator<(String, Arc<T>)> for Objects<T> {
    fn from_iter<I: IntoIterator<Item = (String, Arc<T>)>>(objects: I) -> Self {
        let objects = objects.into_iter();
        let entries = objects.map(|(id, object)| (Id::from(id.as_str()), Stored(object)));
        Self(entries.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_ordered_and_distinct() {
        let long = "x".repeat(31);
        let ids = [
            "",
            "a",
            "a\0",
            "aa",
            "b",
            &long[..30],
            &long,
            "y".repeat(31).as_str(),
        ]
        .map(Id::from);
        assert!(ids.is_sorted_by(|a, b| a < b));
        assert_eq!(ids[0], Id::MIN);
    }
}
