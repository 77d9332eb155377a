package console

import (
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chorale/compactor/layout"
)

func get(path string, headers ...string) *httptest.ResponseRecorder {
	r, w := httptest.NewRequest("GET", path, nil), httptest.NewRecorder()
	for h := range slices.Chunk(headers, 2) {
		r.Header.Set(h[0], h[1])
	}
	Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusTeapot)
	})).ServeHTTP(w, r)
	return w
}

var (
	reference = regexp.MustCompile(`"(?:\./|console/)([\w.]+)"`)
	forbidden = regexp.MustCompile(`innerHTML|outerHTML|insertAdjacentHTML|document\.write|eval\(|["(]https?://[^w]`)
)

// TestFiles follows all references from the first page. Each file must be served safely, and none may be unused.
func TestFiles(t *testing.T) {
	paths := []string{"/"}
	for i := 0; i < len(paths); i++ {
		w := get(paths[i])
		if h := w.Header(); w.Code != http.StatusOK || h.Get("Content-Type") == "" ||
			h.Get("Content-Security-Policy") != policy {
			t.Errorf("%s: %d %v", paths[i], w.Code, h)
		}
		if again := get(paths[i], "If-None-Match", w.Header().Get("ETag")); again.Code != http.StatusNotModified {
			t.Errorf("%s isn't cached: %d", paths[i], again.Code)
		}
		if bad := forbidden.FindString(w.Body.String()); bad != "" {
			t.Errorf("%s contains %s", paths[i], bad)
		}
		for _, m := range reference.FindAllStringSubmatch(w.Body.String(), -1) {
			if path := "/console/" + m[1]; !slices.Contains(paths, path) {
				paths = append(paths, path)
			}
		}
	}
	files, _ := fs.ReadDir(static, "static")
	for _, f := range files {
		used := slices.Contains(paths, "/console/"+f.Name()) || slices.Contains(splitModules, f.Name())
		if f.Name() != "index.html" && !used {
			t.Errorf("%s is unused", f.Name())
		}
	}
	for path, want := range map[string]int{"/healthz": 418, "/console/none.js": 404, "/console/..%2Fconsole.go": 404} {
		if got := get(path).Code; got != want {
			t.Errorf("%s: got %d, want %d", path, got, want)
		}
	}
}

func TestWriteSplits(t *testing.T) {
	var b strings.Builder
	if err := WriteSplits(&b, layout.Comparison{Root: layout.Cell{Name: "</script><!--"}}); err != nil {
		t.Fatal(err)
	}
	_, script, _ := strings.Cut(b.String(), `<script type="module">`)
	script, rest, _ := strings.Cut(script, "</script>")
	if rest != "\n</html>\n" ||
		!strings.Contains(b.String(), fmt.Sprintf("script-src 'sha256-%s'", digest([]byte(script)))) {
		t.Errorf("the script ends early, or the policy doesn't allow it: %.200q", rest)
	}
	declared := map[string]bool{}
	for _, m := range regexp.MustCompile(`(?m)^(?:export )?(?:const|function) (\w+)`).FindAllStringSubmatch(script, -1) {
		if declared[m[1]] {
			t.Errorf("two modules declare %s", m[1])
		}
		declared[m[1]] = true
	}
	for _, name := range splitModules {
		for _, m := range reference.FindAllStringSubmatch(get("/console/"+name).Body.String(), -1) {
			if !slices.Contains(splitModules, m[1]) {
				t.Errorf("%s imports %s, which the page lacks", name, m[1])
			}
		}
	}
}
