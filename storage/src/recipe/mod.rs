//! Recipes: the ordered tree of the chunks of one disk.
//!
//! A [`Leaf`] covers one segment with holes and chunks. A [`Node`] has up to 256 leaves or nodes, and a [`Root`] identifies a whole disk.
//! Their ids depend only on content, as in a Merkle tree. Location hints are stored with them, but not hashed. Equal roots mean equal disks.

mod builder;
mod hints;
mod leaf;
mod leaves;
mod name;
mod node;
mod patched;
mod references;
mod root;
mod tree;

pub use builder::{NOWHERE, NodeSink, TreeBuilder};
pub use leaf::{Entry, Leaf, Part, leaf_id};
pub use leaves::{LeafRun, LeafSink, RangeLeaf};
pub use name::name_of;
pub use node::{Child, Node};
pub(crate) use references::{Reference, references_of};
pub use root::{Root, location_from_stored, location_to_stored, writer_from_stored, writer_to_stored};
pub use tree::{NodeSource, Tree, diff};
