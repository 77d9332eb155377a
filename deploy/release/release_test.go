package main

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"chorale/internal/must"

	cdx "github.com/CycloneDX/cyclonedx-go"
)

// A shell runs scripts in a directory.
type shell struct {
	dir string
	env []string // in addition to the environment of the test
}

// run fails the test unless the script succeeds and prints each of the wanted strings. It returns the output.
func (s shell) run(t *testing.T, script string, want ...string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = s.dir
	cmd.Env = append(append(cmd.Environ(), "MAKEFLAGS="), s.env...) // without the variables of make suite NAME=release
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	for _, w := range want {
		if !strings.Contains(string(out), w) {
			t.Errorf("%s: the output lacks %q:\n%.3000s", script, w, out)
		}
	}
	return strings.TrimSpace(string(out))
}

// need skips the test unless the command succeeds.
func need(t *testing.T, command string) {
	t.Helper()
	if err := exec.Command("sh", "-c", command).Run(); err != nil {
		t.Skipf("%s: %v", command, err)
	}
}

func slowOnLinux(t *testing.T) {
	t.Helper()
	if testing.Short() || runtime.GOOS != "linux" {
		t.Skip("slow, and only for Linux: use make suite NAME=release")
	}
}

// TestArtifacts builds a release for this machine, and opens each file with the program that a user would use.
// The artifacts that need other compilers are left to TestClients.
func TestArtifacts(t *testing.T) {
	slowOnLinux(t)
	// No real release has this version, so docker load replaces no real image.
	const version, base = "0.0.1-rc.2", "chorale_0.0.1-rc.2_linux_" + runtime.GOARCH
	out := shell{dir: t.TempDir()}
	const artifacts = "archive,deb,rpm,image,sbom,notices,wheel,server-wheel,chart"
	must.OK(t, run("../..", out.dir, version, hostTarget, artifacts, false))
	out.run(t, "sha256sum --check --strict SHA256SUMS; test $(ls | wc -l) = $(($(wc -l <SHA256SUMS) + 1))")
	out.run(t, "tar xzf "+base+".tar.gz; "+base+"/chorale version", "chorale v"+version+" ")
	out.run(t, "cd "+base+"; cmp THIRD-PARTY-NOTICES ../*.notices.txt; cat THIRD-PARTY-NOTICES",
		"stdlib "+runtime.Version()+": LICENSE", "github.com/hashicorp/raft v", "Mozilla Public License")
	out.run(t, base+"/chorale-chaos help application; cat *.notices.txt", "--exec", "github.com/hanwen/go-fuse")
	program := filepath.Join(out.dir, base, "chorale")
	packaged := []string{
		"/usr/bin/chorale", "/usr/bin/chorale-chaos", "/usr/lib/systemd/system/chorale.service", "/etc/chorale/chorale.conf",
		"/usr/share/man/man1/chorale-serve.1.gz", "/bash-completion/completions/chorale", "/_chorale", "/chorale.fish",
		"/chorale/THIRD-PARTY-NOTICES", "/usr/share/doc/chorale/docs/README.md",
		"/api/chorale/v1/messages.proto", "/deploy/proxy/nginx.conf", "/deploy/packaging/preinstall.sh",
	}

	t.Run("deb", func(t *testing.T) {
		need(t, "dpkg-deb --version")
		out.run(t, "dpkg-deb --info *.deb", "Version: 0.0.1~rc.2\n", "conffiles", "postinst")
		out.run(t, "dpkg-deb --contents *.deb", packaged...)
		out.run(t, "dpkg-deb --extract *.deb deb; cmp deb/usr/bin/chorale "+program)
	})
	t.Run("rpm", func(t *testing.T) {
		need(t, "rpm --version")
		out.run(t, "rpm --checksig *.rpm; rpm -qip --scripts *.rpm", "digests OK", ": 0.0.1~rc.2\n", "useradd")
		out.run(t, "rpm -qlp *.rpm", packaged...)
		out.run(t, "rpm -qlp *.rpm", "/usr/share/doc/chorale\n", "/usr/share/licenses/chorale\n")
		out.run(t, "rpm -qcp *.rpm", "/etc/chorale/chorale.conf")
	})
	t.Run("image", func(t *testing.T) {
		need(t, "docker info")
		out.run(t, "docker load -i *.image.tar", "chorale:"+version)
		defer out.run(t, "docker rmi chorale:"+version)
		id := out.run(t, "docker run -d --network none -e CHORALE_INSECURE=true -e CHORALE_BOOTSTRAP_EXPECT=1 "+
			"-e CHORALE_ADVERTISE=127.0.0.1 chorale:"+version+" 2>/dev/null")
		defer out.run(t, "docker rm -f -v "+id)
		client := "docker exec -i " + id + " /chorale "
		out.run(t, client+"status --ready --wait 2m; echo hello | "+client+"publish a")
		out.run(t, client+"get a", "hello")
		out.run(t, "docker inspect -f '{{.Config.User}} {{.Config.Healthcheck.Test}}' "+id, "65532:65532 [CMD /chorale")
	})
	t.Run("wheel", func(t *testing.T) {
		need(t, "python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 15))'")
		out.run(t, "python3 -m venv venv; venv/bin/pip install --no-index *.whl", "client-0.0.1rc2")
		out.run(t, "cmp venv/bin/chorale "+program)
		must.OK(t, file{name: "use.py", data: []byte(useWheel)}.writeTo(out.dir))
		out.run(t, "venv/bin/python -I use.py", "b'hello'", "chorale.pytest_plugin")
	})
	t.Run("sbom", func(t *testing.T) {
		modules := out.run(t, "go version -m "+program+" "+program+"-chaos")
		checkSBOM(t, filepath.Join(out.dir, base+".cdx.json"), program, modules)
	})
	t.Run("chart", func(t *testing.T) {
		out.run(t, "tar xzOf *.tgz chorale/Chart.yaml", `version: "`+version, `appVersion: "`+version)
	})
}

const useWheel = `
import importlib.metadata, chorale, chorale.testing
with chorale.testing.Cluster() as cluster, cluster.client() as client:
    client.publisher().publish(chorale.Message("a", b"hello"))
    print([m.payload for m in client.subscribe("a", until_tip=True)])
print(importlib.metadata.entry_points(group="pytest11"))
`

// checkSBOM compares a bill of materials with the output of go version -m.
func checkSBOM(t *testing.T, name, program, modules string) {
	f, err := os.Open(name)
	must.OK(t, err)
	defer f.Close()
	var bom cdx.BOM
	must.OK(t, cdx.NewBOMDecoder(f, cdx.BOMFileFormatJSON).Decode(&bom))
	data, err := os.ReadFile(program)
	must.OK(t, err)
	if got, want := (*bom.Metadata.Component.Hashes)[0].Value, fmt.Sprintf("%x", sha256.Sum256(data)); got != want {
		t.Errorf("the hash is %s, want %s", got, want)
	}
	listed := map[string]string{}
	for _, c := range *bom.Components {
		listed[c.Name] = c.Version
	}
	for line := range strings.Lines(modules + "\ndep stdlib " + runtime.Version()) {
		if words := strings.Fields(line); words[0] == "dep" && listed[words[1]] != words[2] {
			t.Errorf("%s has the version %q, want %s", words[1], listed[words[1]], words[2])
		}
	}
}
