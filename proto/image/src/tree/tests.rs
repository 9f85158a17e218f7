use super::*;

/// One entry a line: a path that ends in `/` is a directory, `?` after it makes it implied, `!` opaque; `-PATH`
/// is a whiteout; anything else a file. A directory's mode is the number after a space.
pub(crate) fn tree(lines: &str) -> Tree {
    let mut tree = Tree::new();
    for line in lines.split_whitespace() {
        let (text, mode) = line.split_once('=').unwrap_or((line, "755"));
        let mode = u16::from_str_radix(mode, 8).unwrap();
        let (text, opaque) = text.strip_suffix('!').map_or((text, false), |text| (text, true));
        let (text, implied) = text.strip_suffix('?').map_or((text, false), |text| (text, true));
        let (text, whiteout) = text.strip_prefix('-').map_or((text, false), |text| (text, true));
        let mut node = match (whiteout, text.ends_with('/'), implied) {
            (true, ..) => Node::new(NodeKind::CharDevice(0), 0),
            (_, true, true) => Node::implied_directory(),
            (_, true, false) => Node::directory(mode),
            _ => Node::new(NodeKind::Fifo, mode),
        };
        if opaque {
            node.set_xattr(OPAQUE_XATTR, b"y");
        }
        let path = text.trim_end_matches('/');
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        let parent = tree.lookup(parent.as_bytes()).unwrap();
        tree.add(parent, name.as_bytes(), node).unwrap();
    }
    tree
}

#[test]
fn links_are_counted_through_adding_linking_and_removing() {
    let mut tree = tree("a/ a/b/ a/b/f a/c/");
    let (root, a, f) = (NodeId::ROOT, tree.lookup(b"a").unwrap(), tree.lookup(b"a/b/f").unwrap());
    tree.link(root, b"g", f).unwrap();
    assert_eq!([root, a, f].map(|id| tree.node(id).nlink), [3, 4, 2]);
    assert_eq!(tree.link(root, b"h", a), Err(TreeError::LinkToDirectory));
    assert_eq!(tree.link(root, b"g", f), Err(TreeError::Exists));
    assert_eq!(tree.link(f, b"x", f), Err(TreeError::NotDirectory));
    for name in [b"".as_slice(), b".", b"..", b"a/b", b"a\0", &[b'x'; 256]] {
        assert_eq!(tree.link(root, name, f), Err(TreeError::Name), "{name:?}");
    }
    tree.remove(a, b"b").unwrap();
    assert_eq!([root, a, f].map(|id| tree.node(id).nlink), [3, 3, 1]);
    tree.remove(root, b"a").unwrap();
    assert_eq!(tree.node(root).nlink, 2);
    assert_eq!(tree.remove(root, b"a"), None);
}

#[test]
fn equality_is_about_names_attributes_and_hard_links() {
    let (one, mut two) = (tree("a/ a/x b/ b/x"), tree("b/ b/x a/ a/x"));
    assert_eq!(one, two);
    let (b, x) = (two.lookup(b"b").unwrap(), two.lookup(b"a/x").unwrap());
    two.remove(b, b"x");
    two.link(b, b"x", x).unwrap();
    assert_ne!(one, two);
    let mut three = tree("a/ a/x b/ b/x");
    let x = three.lookup(b"b/x").unwrap();
    three.node_mut(x).uid = 1;
    assert_ne!(one, three);
}
