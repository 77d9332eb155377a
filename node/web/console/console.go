// Package console has the pages of the web console. They are static: their scripts get all data from the HTTP API, with
// the rights of the token that signs in. docs/how-to/monitoring.md is the guide for users.
package console

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path"
	"regexp"
	"sync"
	"time"

	"chorale/compactor/layout"
)

//go:embed static
var static embed.FS

// policy allows only the console's own files. Trusted Types make the browser refuse to turn any string into markup.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// contentTypes doesn't depend on the machine's MIME tables, unlike mime.TypeByExtension.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".svg":  "image/svg+xml",
}

// Handler serves the console at / and its files under /console/. It passes all other requests to next.
func Handler(next http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", next)
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) { serve(w, r, "index.html") })
	mux.HandleFunc("GET /console/{name}", func(w http.ResponseWriter, r *http.Request) {
		serve(w, r, r.PathValue("name"))
	})
	return mux
}

func serve(w http.ResponseWriter, r *http.Request, name string) {
	f, ok := served()[name]
	if !ok {
		http.NotFound(w, r)
		return
	}

	h := w.Header()
	h.Set("Content-Type", contentTypes[path.Ext(name)])
	h.Set("Content-Security-Policy", policy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cache-Control", "no-cache") // an upgrade changes the files, but not their names
	h.Set("ETag", f.tag)

	r.Header.Del("Range") // a small request could ask for thousands of ranges
	http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(f.content))
}

type file struct {
	content []byte
	tag     string
}

// served returns the files by name. Anybody may ask for them, so a request must not copy or hash one.
var served = sync.OnceValue(func() map[string]file {
	entries, _ := static.ReadDir("static") // the compiler has checked that it exists
	files := map[string]file{}
	for _, e := range entries {
		if content, err := read(e.Name()); err == nil {
			files[e.Name()] = file{content, `"` + digest(content) + `"`}
		}
	}
	return files
})

func read(name string) ([]byte, error) { return static.ReadFile("static/" + name) }

func digest(content []byte) string {
	sum := sha256.Sum256(content)
	return base64.StdEncoding.EncodeToString(sum[:])
}

// splitModules are splits.js and all modules that it needs. Their top-level names must differ, because
// WriteSplits joins them.
var splitModules = []string{"format.js", "dom.js", "splits.js"}

var importLine = regexp.MustCompile(`(?m)^import .*\n`)

const splitsPage = `<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'sha256-%s'; script-src 'sha256-%s'">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Topics and stores</title>
<style>%s</style>
<main></main>
<script type="module">%s</script>
</html>
`

// WriteSplits writes a self-contained HTML file for the command line's --html. It shows what the adaptive split
// saves. It is here to share the console's scripts and style.
func WriteSplits(w io.Writer, c layout.Comparison) error {
	data, err := json.Marshal(c) // escapes <, so a topic's name can't end the script
	if err != nil {
		return err
	}

	var script []byte
	for _, name := range splitModules {
		module, err := read(name)
		if err != nil {
			return err
		}
		script = append(script, importLine.ReplaceAll(module, nil)...)
	}
	script = fmt.Appendf(script, "showSplitsPage(%s);\n", data)

	style, err := read("console.css")
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(w, splitsPage, digest(style), digest(script), style, script)
	return err
}
