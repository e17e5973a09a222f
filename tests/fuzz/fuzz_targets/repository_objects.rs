//! Takes arbitrary bytes for a repository's objects, and for what its key would find inside them.
#![no_main]

use std::ops::Range;
use std::rc::Rc;

use ballast_repository::{
    Catalog, Index, Listed, Part, Pending, Repository, Secret, Store, StoreError, System,
};
use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{FutureExt, StreamExt, future};
use libfuzzer_sys::fuzz_target;

/// Every object has these bytes.
struct Anything(Bytes);

impl Store for Anything {
    fn put(&self, _: &str, _: Vec<Bytes>) -> Pending<()> {
        panic!("a reader writes")
    }

    fn get(&self, _: &str, range: Range<u64>) -> Pending<Part> {
        let [start, end] = [range.start, range.end].map(|it| self.0.len().min(it as usize));
        future::ok(Ok(self.0.slice(start..end))).boxed_local()
    }

    fn list(&self, _: &str) -> LocalBoxStream<'static, Result<Listed, StoreError>> {
        let name = String::from_utf8_lossy(&self.0).into_owned();
        stream::iter([Ok(Listed { name, ..Listed::default() })]).boxed_local()
    }

    fn folders(&self, _: &str) -> Pending<Vec<String>> {
        future::ok(Vec::new()).boxed_local()
    }

    fn delete(&self, _: Vec<String>) -> Pending<()> {
        panic!("a reader deletes")
    }
}

impl System for Anything {
    fn now_ms(&self) -> u64 {
        0
    }

    fn fill_random(&self, _: &mut [u8]) {}
}

fuzz_target!(|bytes: &[u8]| {
    let store = Rc::new(Anything(Bytes::copy_from_slice(bytes)));
    let opened = Repository::open(store.clone(), store, Secret([7; 32].into())).now_or_never();
    assert!(opened.expect("nothing waits").is_err());

    if let Ok(index) = Index::decode(bytes) {
        assert!(u64::from(index.held) <= index.span.end - index.span.start);
        assert!(index.frames() <= index.held as usize);
    }
    let Some((&length, rest)) = bytes.split_first() else { return };
    let (head, packs) = rest.split_at(rest.len().min(length.into()));
    let frames = [head, packs].into_iter().filter(|it| !it.is_empty());
    if let Ok((catalog, is_repeated)) = Catalog::decode(frames.map(|it| Ok(it.to_vec()))) {
        let again = Catalog::decode(catalog.encode(is_repeated).map(Ok));
        let (again, is_still) = again.expect("what was read can be written");
        assert_eq!((again.backups, again.packs, is_still), (catalog.backups, catalog.packs, is_repeated));
    }
});
