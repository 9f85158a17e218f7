//! The command lines that users of Dragonfly's dfget write, through a link of that name. Those for object stores are in `get`.

use serde_json::json;

use super::site::{Site, WEIGHTS};

#[tokio::test(flavor = "multi_thread")]
async fn the_flags_of_dfget_work_or_say_that_they_are_ignored() {
    let site = Site::with_model().await;
    for name in ["a.txt", "b.bin", "sub/c.txt", "sub/deep/d.txt"] {
        site.serve(&format!("pub/{name}"), "123456789".into());
    }
    site.serve("files.json", json!({"Data": {"Files": [{"Path": "w", "Size": WEIGHTS}]}}).to_string().into());
    let _node = site.peer("node", &[], |_| {}).await;
    site.sh(None, "ln -s $(which d7y) dfget").await;
    let (hf, ms, csg) = ("--hf-base-url $HTTP/hub", "--ms-base-url $HTTP/ms", "--csg-base-url $HTTP/hub/");
    let model = "0 config.json model.safetensors sub/empty";
    // The exit code, the files, and the flags that are said to be ignored.
    for (line, expected) in [
        (
            "dfget $HTTP/pub/a.txt -O out/f --overwrite --timeout 2h -p 6 --tag t --application a --no-progress",
            "0 f",
        ),
        (
            "dfget $HTTP/pub/a.txt?s=1 --output=out/f -H 'A: b' --header='C: d' --filtered-query-param=s",
            "0 f",
        ),
        (
            "dfget $HTTP/pub/a.txt -O out/f --transfer-from-dfdaemon --digest sha256:$(sha256sum www/pub/a.txt | cut -c-64)",
            "0 f",
        ),
        ("dfget $HTTP/pub/a.txt -O out/f --digest sha512:$(sha512sum www/pub/a.txt | cut -c-128)", "0 f"),
        ("dfget $HTTP/pub/a.txt -O out/f --digest sha512:$(sha512sum dfget.none | cut -c-128)", "1"),
        ("dfget $HTTP/pub/a.txt -O out/f --digest=crc32:3421780262", "0 f"),
        ("dfget $HTTP/pub/a.txt -O out/f --digest crc32:1", "1"),
        (
            "dfget $HTTP/pub/a.txt -O out/f --force-hard-link --content-for-calculating-task-id x --piece-length 4mib -l debug --console",
            "0 f --force-hard-link --content-for-calculating-task-id --piece-length --log-level --console",
        ),
        ("dfget $HTTP/pub/a.txt -O out/f -e /var/run/dragonfly/dfdaemon.sock", "0 f --endpoint"),
        ("dfget $HTTP/pub/a.txt -O out/f --endpoint none.sock", "1"),
        (
            "dfget $HTTP/pub -r -O out/ -I a.txt --include-files sub/deep/ --max-concurrent-requests 50",
            "0 a.txt sub/deep/d.txt",
        ),
        ("dfget $HTTP/pub -r -O out/ --max-files 3", "1"),
        ("DFGET_MAX_FILES=3 dfget $HTTP/pub -r -O out/", "1"),
        (
            "DFGET_MAX_FILES=3 DFGET_CONSOLE=true DFGET_FORCE_HARD_LINK=false dfget $HTTP/pub/sub -r -O out/ --max-files 9",
            "0 c.txt deep/d.txt --console",
        ),
        (&format!("dfget hf://org/model/model.safetensors -O out/f {hf} --hf-token=hf_good"), "0 f"),
        (&format!("DFGET_HF_TOKEN=hf_good dfget hf://org/model --hf-revision v1 -O out/ -r {hf}"), model),
        (&format!("dfget modelscope://org/model/w -O out/f {ms} --ms-token=ms_good"), "0 f"),
        (&format!("dfget modelscope://org/model --ms-revision v2 -O out/ -r {ms} --ms-token ms_good"), "0 w"),
        (&format!("dfget opencsg://org/model --csg-revision v3 -O out/ -r {csg} --csg-token=hf_good"), model),
        (&format!("HF_TOKEN=hf_good dfget opencsg://org/model/config.json -O out/f {csg}"), "1"),
        ("dfget -V >&2", "0"),
    ] {
        let script = format!(
            "PATH=$PWD:$PATH; export D7Y_PEER__LOCAL__SOCKET=$PWD/node.sock DFGET_DISABLE_BACK_TO_SOURCE=true
            rm -rf out; mkdir out; touch dfget.none; code=0; {line} 2> said || code=$?
            echo $code $(find out -mindepth 1 ! -type d -printf '%P\n' | sort) $(sed -n 's/^d7y: \\(.*\\) is ignored: .*/\\1/p' said)"
        );
        let found = site.sh(None, &script).await;
        assert_eq!(found, expected, "{line}: {}", std::fs::read_to_string(site.path("said")).unwrap());
    }
    for revision in ["/revision/v1", "Revision=v2", "/revision/v3"] {
        assert!(!site.asked(revision).await.is_empty(), "{revision}");
    }
}
