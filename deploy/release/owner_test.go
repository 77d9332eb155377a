package main

import (
	"bytes"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chorale/internal/must"

	"golang.org/x/mod/module"
	"golang.org/x/mod/zip"
)

const testModule = "code.example.com/some-company/chorale"

// TestOwnersDecisions sets a licence and a module path in a copy of the repository. Then it releases version 0.1.0
// there, and uses that version through a module proxy in a directory.
func TestOwnersDecisions(t *testing.T) {
	slowOnLinux(t)
	// These flags let the builds share their cache with make release.
	env := []string{"CGO_ENABLED=0", "GOFLAGS=-trimpath -gcflags=all=-dwarf=false -modcacherw", "M=" + testModule}
	repo := shell{dir: t.TempDir(), env: append(env, "GIT_CONFIG_GLOBAL=/dev/null")}
	shell{dir: "../.."}.run(t, "git ls-files -z | tar -c --null -T - | tar -x -C "+repo.dir)
	must.OK(t, file{name: "bin/terms", data: []byte("Terms for a test.\n")}.writeTo(repo.dir))
	// A script from another project must show up in the notices.
	must.OK(t, file{name: "node/web/console/static/LICENSE.plot", data: []byte(mitText)}.writeTo(repo.dir))
	repo.run(t, "git init -q; git config user.name Test; git config user.email test@example.com; git add -A")

	repo.run(t, "! make set-license FILE=bin/terms SPDX=Apache2", "isn't an SPDX expression")
	repo.run(t, "make set-license FILE=bin/terms SPDX=LicenseRef-Mistake")
	repo.run(t, "make set-license FILE=bin/terms SPDX=LicenseRef-Test; ! git grep LicenseRef-Mistake -- ':!*_test.go'")
	repo.run(t, "make set-module MODULE=$M")
	repo.run(t, `sed -i 's/^version = .*/version = "0.1.0"/' `+pyprojectFile)
	repo.run(t, `sed -i 's/^__version__ = .*/__version__ = "0.1.0"/' `+pythonInitFile)
	repo.run(t, `sed -i 's/^  "version": .*/  "version": "0.1.0",/' `+packageFile)
	repo.run(t, `sed -i 's|^  <version>.*|  <version>0.1.0</version>|' `+pomFile)
	repo.run(t, "sed -i 's/TO BE FILLED IN.*/security@example.com**/' SECURITY.md")
	repo.run(t, "sed -i '/^## Unreleased/d' CHANGELOG.md")
	repo.run(t, "sed -i 's/no public download yet/a download/' README.md docs/how-to/install.md")
	repo.run(t, "git add -A; git commit -q -m Release; git tag v0.1.0")

	t.Run("install", func(t *testing.T) { install(t, repo) })
	t.Run("repository", func(t *testing.T) {
		repo.run(t, `test -z "$(gofmt -l $(git ls-files '*.go'))"; go test -vet=off ./internal/tidy`)
		repo.run(t, "go test -vet=off -run TestPatches ./jepsen/mutations")
		repo.run(t, "for mod in $(git ls-files '*go.mod'); do go list -C $(dirname $mod) -deps -test ./... >/dev/null; done")
	})
	t.Run("protobuf", func(t *testing.T) {
		need(t, "protoc --version")
		repo.run(t, "make generate NAME=proto; git diff --exit-code -I '^//.*protoc'; git checkout -q .")
	})
	t.Run("clients", func(t *testing.T) {
		repo.run(t, "cat "+packageFile+" "+pomFile, `"license": "LicenseRef-Test"`, "<name>LicenseRef-Test<")
		need(t, "npm --version && jar --version")
		repo.run(t, "make release FINAL=1 ARTIFACTS=npm,pom,sources-jar OUT=bin/clients")
		out := shell{dir: filepath.Join(repo.dir, "bin/clients")}
		out.run(t, "tar xzf *.tgz; cd package; cat LICENSE package.json; ! grep private package.json",
			"Terms for a test.", `"license": "LicenseRef-Test"`, "https://"+testModule)
		out.run(t, "jar xf *.jar; cat META-INF/LICENSE *.pom; test $(grep -c '<licenses>' *.pom) = 1",
			"Terms for a test.", "<name>LicenseRef-Test<", "https://"+testModule)
		checkLinks(t, out.dir)
	})
	t.Run("release", func(t *testing.T) {
		repo.run(t, "make release FINAL=1 ARTIFACTS=archive,sbom,wheel TARGETS="+hostTarget)
		out := shell{dir: filepath.Join(repo.dir, "bin/release")}
		out.run(t, "tar xzf *.tar.gz; cat */LICENSE; grep static/ */THIRD-PARTY-NOTICES",
			"Terms for a test.", "LICENSE.plot v0.1.0 (MIT)")
		out.run(t, "cat *.cdx.json", `"LicenseRef-Test"`, "pkg:golang/"+testModule+"@v0.1.0")
		need(t, "python3 --version")
		out.run(t, "python3 -m zipfile -e *.whl wheel; cat wheel/*/METADATA; ! grep 'Do Not Upload' wheel/*/METADATA",
			"License-Expression: LicenseRef-Test\n", "Homepage, https://"+testModule)
		checkLinks(t, out.dir)
	})
}

// install uses the tag v0.1.0 of a repository as a user would.
func install(t *testing.T, repo shell) {
	// The user has a separate module cache, so that the made-up version doesn't stay in the real one.
	user := shell{dir: t.TempDir()}
	upstream := strings.Fields(repo.run(t, "go env GOMODCACHE GOPROXY"))
	user.env = append(slices.Clone(repo.env), "GOMODCACHE="+t.TempDir(), "GOBIN="+user.dir, "GOSUMDB=off",
		"GOPROXY=file://"+publish(t, repo.dir)+",file://"+upstream[0]+"/cache/download,"+upstream[1])
	user.run(t, "go install $M/cmd/chorale@v0.1.0")
	user.run(t, "./chorale version", "chorale v0.1.0 ")

	must.OK(t, file{name: "main.go", data: []byte(strings.ReplaceAll(useClient, "MODULE", testModule))}.writeTo(user.dir))
	user.run(t, "go mod init hello; go get $M/client@v0.1.0; go build")
	api, _ := serve(t, filepath.Join(user.dir, "chorale"))
	user.run(t, "./hello "+api, "a hello")
	required := user.run(t, "cat go.mod")
	t.Log("a program with the client has this go.mod:\n", required)
	if heavy := regexp.MustCompile(`hashicorp/raft|cel-go|parquet|minio|prometheus`).FindString(required); heavy != "" {
		t.Errorf("the client needs %s", heavy)
	}
}

// publish returns the directory of a module proxy that has the tag v0.1.0 of a repository. Like a real proxy, it fails
// if the names or sizes of files aren't allowed in a module.
func publish(t *testing.T, repo string) string {
	var archive bytes.Buffer
	must.OK(t, zip.CreateFromVCS(&archive, module.Version{Path: testModule, Version: "v0.1.0"}, repo, "v0.1.0", ""))
	t.Logf("the module has %d bytes", archive.Len())
	mod, err := os.ReadFile(filepath.Join(repo, "go.mod"))
	must.OK(t, err)
	proxy := t.TempDir()
	for name, data := range map[string][]byte{
		"list":        []byte("v0.1.0\n"),
		"v0.1.0.info": []byte(`{"Version": "v0.1.0"}`),
		"v0.1.0.mod":  mod,
		"v0.1.0.zip":  archive.Bytes(),
	} {
		must.OK(t, file{name: testModule + "/@v/" + name, data: data}.writeTo(proxy))
	}
	return proxy
}

// serve runs a cluster of one node until the test ends, and returns its addresses.
func serve(t *testing.T, program string) (api, http string) {
	args := []string{"serve", "--data", t.TempDir(), "--bootstrap-expect", "1"}
	var listeners []net.Listener
	for _, flag := range []string{"--api-addr", "--http-addr", "--raft-addr", "--gossip-addr"} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		must.OK(t, err)
		listeners, args = append(listeners, l), append(args, flag, l.Addr().String())
	}
	for _, l := range listeners {
		must.OK(t, l.Close())
	}
	node := exec.CommandContext(t.Context(), program, args...)
	must.OK(t, node.Start())
	t.Cleanup(func() { _ = node.Wait() }) // the end of the test kills it
	api = listeners[0].Addr().String()
	shell{}.run(t, program+" status --ready --wait 2m --addr "+api)
	return api, listeners[1].Addr().String()
}

const useClient = `package main

import (
	"context"
	"fmt"
	"os"

	"MODULE/client"
)

func main() {
	ctx := context.Background()
	c := must(client.Dial(os.Args[1:], client.Options{}))
	p := must(c.Publisher(client.PublisherOptions{}))
	must(p.Publish(ctx, client.Message{Topic: "a", Payload: []byte("hello")}).Wait(ctx))
	s := must(c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"a"}, Until: client.AtTip()}))
	for m, err := range s.Messages(ctx) {
		fmt.Println(m.Topic, string(must(m, err).Payload))
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
`
