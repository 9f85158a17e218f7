//! The one tree that overlayfs shows of several.

use std::collections::{BTreeMap, HashMap};

use crate::layer::shown_xattrs;
use crate::tree::{Node, NodeId, Tree};

/// A node of one of the layers.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct LayerNode {
    pub layer: usize,
    pub id: NodeId,
}

/// `layers` begins with the lowest, and their implied directories have inherited. Gives also the source of each node that is no directory;
/// files keep their offsets on the device of that layer.
pub(super) fn flatten(layers: &[&Tree]) -> (Tree, HashMap<LayerNode, NodeId>) {
    const SOUND: &str = "the names are those of a tree, and each is taken once";
    let node = |of: &LayerNode| layers[of.layer].node(of.id);
    let roots: Vec<_> = (0..layers.len()).rev().map(|layer| LayerNode { layer, id: NodeId::ROOT }).collect();
    let root = roots.first().map_or_else(Node::implied_directory, |root| shown(node(root)));
    let (mut tree, mut taken) = (Tree::with_root(root).expect(SOUND), HashMap::new());
    let mut open = vec![(NodeId::ROOT, roots)];
    while let Some((directory, stack)) = open.pop() {
        let mut names = BTreeMap::<&[u8], Vec<_>>::new();
        for of in &stack {
            let Some(children) = layers[of.layer].children(of.id) else { break };
            for (name, id) in children {
                names.entry(name).or_default().push(LayerNode { id: *id, ..*of });
            }
            if node(of).is_opaque() {
                break;
            }
        }
        for (name, stack) in names.into_iter().filter(|(_, stack)| !node(&stack[0]).is_whiteout()) {
            let top = stack[0];
            if let Some(first) = taken.get(&top) {
                tree.link(directory, name, *first).expect(SOUND);
                continue;
            }
            let id = tree.add(directory, name, shown(node(&top))).expect(SOUND);
            if node(&top).is_directory() {
                open.push((id, stack));
            } else {
                taken.insert(top, id);
            }
        }
    }
    (tree, taken)
}

/// Without names and children.
fn shown(node: &Node) -> Node {
    let bare = if node.is_directory() { Node::directory(0) } else { Node::new(node.kind.clone(), 0) };
    let Node { mode, uid, gid, mtime, .. } = *node;
    Node { mode, uid, gid, mtime, xattrs: shown_xattrs(node), ..bare }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::tests::tree;

    #[test]
    fn upper_layers_hide_what_overlayfs_hides() {
        for (layers, expected) in [
            (&["a/ a/x b", "a/=700 a/y -b -c"][..], "a/=700 a/x a/y"),
            (&["a/ a/x a/d/ a/d/x", "a/! a/d/ a/d/y", "a/ a/z"], "a/ a/d/ a/d/y a/z"),
            (&["a/ a/x", "-a", "a/ a/y"], "a/ a/y"),
            (&["a/ a/x b", "a=600 b/ b/x", "a/"], "a/ b/ b/x"),
        ] {
            let (trees, mut expected) =
                (layers.iter().map(|lines| tree(lines)).collect::<Vec<_>>(), tree(expected));
            expected.settle_root();
            assert_eq!(flatten(&trees.iter().collect::<Vec<_>>()).0, expected, "{layers:?}");
        }
    }
}
