//! The index on a chain in memory.

mod random;

use std::{collections::BTreeMap, fs};

use nsn_http::{Query, Start};
use nsn_primitives::catalogue::{Content, State};
use tempfile::TempDir;

use super::*;
use crate::{
    catalogue::tests::film,
    chain::{CANONICALIZATION_DELAY, mock::MockChain},
};

/// An index with a file of its own.
struct Node {
    index: Index,
    indexer: Option<Indexer>,
    dir: TempDir,
}

impl Node {
    fn new(client: &Arc<Client>) -> Self {
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        Self {
            index: Index::new(dir.path().join("index.redb"), Arc::clone(client)),
            indexer: None,
            dir,
        }
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("index.redb")
    }

    /// Starts again from a changed copy of the file, which is still open, as after a kill.
    fn restart(&mut self, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = fs::read(self.file()).unwrap_or_default();
        change(&mut bytes);
        *self = Self::new(&self.index.0.client);
        fs::write(self.file(), bytes).unwrap();
        self.index.open_saved();
    }

    fn step(&mut self) -> Result<bool, Error> {
        self.index.step(&mut self.indexer)
    }

    fn finish(&mut self) {
        assert!((0..100).any(|_| matches!(self.step(), Ok(false))), "{:?}", self.step());
        assert!(self.index.status().is_complete);
    }

    fn takedowns(&self) -> Takedowns {
        Takedowns::clone(&self.index.0.takedowns.borrow())
    }

    /// All rows, and all that follows from them.
    fn entries(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let read = |view: View<'_>| {
            let all = view.range(&Table::Rows.key(&[]), &[u8::MAX])?;
            all.map(|entry| entry.map(|it| (it.key().to_vec(), it.value().to_vec()))).collect()
        };
        self.index.read_now(read).unwrap()
    }
}

#[test]
fn takedown_and_its_lifting_wait_until_they_are_irreversible() {
    let chain = MockChain::new();
    let mut node = Node::new(&chain.client());
    let mut barred = || {
        node.finish();
        node.takedowns().barred.len()
    };

    chain.author(|block| block.contents = vec![film(State::TakenDown)]);
    (0..CANONICALIZATION_DELAY / 2).for_each(|_| chain.author(|_| ()));
    assert_eq!(barred(), 0, "it is not final");
    (0..CANONICALIZATION_DELAY / 2).for_each(|_| chain.author(|_| ()));
    chain.prune_below(1);
    assert_eq!(barred(), 1, "the finalised state is gone");

    (0..200).for_each(|_| chain.author(|block| block.contents = vec![film(State::Retired)]));
    assert_eq!(barred(), 1);
    chain.finalize(CANONICALIZATION_DELAY + 2);
    assert_eq!(barred(), 0);
}

#[test]
fn saved_takedowns_hold_from_the_start_and_a_damaged_file_is_replaced() {
    let chain = MockChain::new();
    chain.author(|block| block.contents = vec![film(State::TakenDown)]);
    chain.finalize(1);
    let mut node = Node::new(&chain.client());
    node.finish();
    let entries = node.entries();

    node.restart(|_| ());
    assert!(node.takedowns().barred.len() == 1 && node.takedowns().is_incomplete);

    let damages: [fn(&mut Vec<u8>); 4] = [
        |bytes| bytes.fill(0),
        |bytes| bytes.truncate(5_000),
        |bytes| bytes[4096..].fill(0xa5),
        |bytes| *bytes = b"text\n".into(),
    ];
    for damage in damages {
        node.restart(damage);
        node.finish();
        assert_eq!((node.entries(), node.takedowns().barred.len()), (entries.clone(), 1));
        assert!(node.file().with_extension("old").exists());
    }
}

#[tokio::test]
async fn pages_list_each_film_once_and_a_late_renewal_first() {
    const FILMS: u32 = 270;
    let numbered = |number| Content {
        number,
        registered: if number == 7 { 99 } else { 1 },
        ..film(State::Active)
    };
    let chain = MockChain::new();
    chain.author(|block| block.contents = (0..FILMS).map(numbered).collect());
    chain.finalize(1);
    let mut node = Node::new(&chain.client());
    node.finish();

    // A relay, and nodes that store few and many.
    for stored in [None, Some(60), Some(FILMS - 5)] {
        let among = stored.map(|count| Arc::new((0..count).collect()));
        let mut listed: Vec<u32> = Vec::new();
        for _ in 0..FILMS / 40 + 2 {
            let start = listed.last().copied().map_or(Start::Newest, Start::After);
            let query = Query { words: Vec::new(), publisher: None, start, limit: 40 };
            listed.extend(node.index.search(query, among.clone()).await.unwrap());
        }

        let others = (0..stored.unwrap_or(FILMS)).rev().filter(|number| *number != 7);
        assert_eq!(listed, Vec::from_iter([7].into_iter().chain(others)));
    }
}
