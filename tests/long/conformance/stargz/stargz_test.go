// The suites take a function that opens a layer. This one keeps the layer, and what their own reader lists of it.
package judge

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/containerd/stargz-snapshotter/fs/reader"
	"github.com/containerd/stargz-snapshotter/metadata"
	"github.com/containerd/stargz-snapshotter/metadata/memory"
	"github.com/containerd/stargz-snapshotter/metadata/testutil"
)

// Each suite declares its own interface for *testing.T.
func subtest[T any](t T, name string, run func(T)) {
	any(t).(*testing.T).Run(name, func(t *testing.T) { run(any(t).(T)) })
}

func TestD7yListsWhatStargzLists(t *testing.T) {
	var layers sync.Map
	open := func(blob *io.SectionReader, options ...metadata.Option) (metadata.Reader, error) {
		content, err := io.ReadAll(io.NewSectionReader(blob, 0, blob.Size()))
		if err != nil {
			return nil, err
		}
		theirs, err := memory.NewReader(blob, options...)
		if err == nil {
			layers.Store(string(content), list(t, theirs, theirs.RootID(), ""))
		}
		return theirs, err
	}
	t.Run("metadata", func(t *testing.T) {
		runner := &testutil.TestRunner{TestingT: t, Runner: subtest[testutil.TestingT]}
		testutil.TestReader(runner, func(blob *io.SectionReader, options ...metadata.Option) (testutil.TestableReader, error) {
			theirs, err := open(blob, options...)
			testable, _ := theirs.(testutil.TestableReader)
			return testable, err
		})
	})
	t.Run("reader", func(t *testing.T) {
		reader.TestSuiteReader(&reader.TestRunner{TestingT: t, Runner: subtest[reader.TestingT]}, open)
	})

	file, formats := filepath.Join(t.TempDir(), "layer"), map[string]int{}
	for content, expected := range layers.Range {
		if err := os.WriteFile(file, []byte(content.(string)), 0o600); err != nil {
			t.Fatal(err)
		}
		formats[judge(t, file, content.(string), expected.([]string))]++
	}
	fmt.Println("layers:", formats)
	if len(formats) != 4 {
		t.Error("expected were eStargz, zstd:chunked, tars with an external table, and names above the root")
	}
}

// Gives the format by which d7y has read it.
func judge(t *testing.T, file, content string, expected []string) string {
	var inspected struct {
		Layers []struct {
			Format, Read string
			OnDemand     bool
		}
	}
	if err := json.Unmarshal(d7y(t, "inspect", "-o", "json", file), &inspected); err != nil {
		t.Fatal(err)
	}
	layer := inspected.Layers[0]
	if said, _ := exec.Command("d7y", "image", "tree", file).CombinedOutput(); bytes.Contains(said, []byte(`it has an entry "../`)) {
		return "left to containerd"
	}
	if isExternal := strings.Contains(content, "STARGZEXTERNALTOC"); layer.OnDemand == isExternal {
		t.Errorf("%s is read %s", layer.Format, layer.Read)
	}
	// It compares each chunk with its digest, and each file with that of the tar.
	d7y(t, "check", file)
	var listed []string
	// Below the layer's name and the root.
	for _, line := range strings.Split(strings.TrimSpace(string(d7y(t, "tree", file))), "\n")[2:] {
		if fields := strings.Fields(line); !isLandmark(fields[4]) {
			listed = append(listed, strings.Join(fields[:5], " "))
		}
	}
	slices.Sort(listed)
	slices.Sort(expected)
	if !slices.Equal(listed, expected) {
		t.Errorf("%s: d7y lists\n%q\nand stargz\n%q", layer.Format, listed, expected)
	}
	return layer.Format
}

func d7y(t *testing.T, arguments ...string) []byte {
	var errors bytes.Buffer
	command := exec.Command("d7y", append([]string{"image"}, arguments...)...)
	command.Stderr = &errors
	output, err := command.Output()
	if err != nil {
		t.Fatalf("d7y image %v: %v\n%s%s", arguments, err, output, &errors)
	}
	return output
}

func isLandmark(path string) bool { return strings.HasSuffix(path, ".prefetch.landmark") }

// Type, mode, owner, size and path of all that lies below a directory.
func list(t *testing.T, layer metadata.Reader, directory uint32, path string) (lines []string) {
	kinds := map[os.FileMode]string{
		0: "-", os.ModeDir: "d", os.ModeSymlink: "l", os.ModeNamedPipe: "p", os.ModeDevice: "b", os.ModeDevice | os.ModeCharDevice: "c",
	}
	err := layer.ForeachChild(directory, func(name string, id uint32, _ os.FileMode) bool {
		attr, err := layer.GetAttr(id)
		if err != nil {
			t.Error(err)
		}
		mode := attr.Mode.Perm()
		for flag, bit := range map[os.FileMode]os.FileMode{os.ModeSetuid: 0o4000, os.ModeSetgid: 0o2000, os.ModeSticky: 0o1000} {
			if attr.Mode&flag != 0 {
				mode |= bit
			}
		}
		switch {
		case attr.Mode.Type() == os.ModeSymlink:
			// Linux has no other.
			mode = 0o777
		case attr.Mode.IsRegular() && attr.NumLink > 1:
			// The suites' entries of hard links have none. containerd gives a file those of its last link, and so does d7y; stargz does not.
			mode, attr.UID, attr.GID = 0, 0, 0
		}
		if !isLandmark(name) {
			lines = append(lines, fmt.Sprintf("%s %04o %d:%d %d %s/%s", kinds[attr.Mode.Type()], uint32(mode), attr.UID, attr.GID, attr.Size, path, name))
		}
		if attr.Mode.IsDir() {
			lines = append(lines, list(t, layer, id, path+"/"+name)...)
		}
		return true
	})
	if err != nil {
		t.Error(err)
	}
	return lines
}
