// Setlicense gives the project a licence. Run it with make set-license.
//
// It copies the text to the root of the repository and to each client that can be installed on its own. It writes the
// identifier to the clients' metadata, and to project.json, from which make release takes it for all artifacts.
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/github/go-spdx/v2/spdxexp"
)

func main() {
	log.SetFlags(0)
	root := flag.String("root", ".", "the root of the repository")
	file := flag.String("file", "", "the text of the licence; a relative path starts at the root")
	spdx := flag.String("spdx", "", "the SPDX identifier or expression")
	flag.Parse()

	if err := setLicense(*root, *file, *spdx); err != nil {
		log.Fatal("set-license: ", err)
	}
	log.Printf("The licence is %s. Commit the changes and the new files: git add -A", *spdx)
}

// setLicense writes nothing unless it can convert all files.
func setLicense(root, file, spdx string) error {
	if file == "" || spdx == "" {
		return errors.New("missing argument. Usage: make set-license FILE=path/to/text SPDX=identifier")
	}
	if ok, _ := spdxexp.ValidateLicenses([]string{spdx}); !ok {
		return fmt.Errorf("%q isn't an SPDX expression. See https://spdx.org/licenses/, "+
			"or use LicenseRef-NAME for your own licence", spdx)
	}

	if !filepath.IsAbs(file) {
		file = filepath.Join(root, file)
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	if len(bytes.TrimSpace(text)) == 0 {
		return fmt.Errorf("%s is empty. It must have the text of the licence", file)
	}

	const pyproject = "client/python/pyproject.toml"
	files := map[string][]byte{
		"LICENSE":                   text,
		"client/java/LICENSE":       text,
		"client/python/LICENSE":     text,
		"client/typescript/LICENSE": text,
	}
	for _, e := range []struct{ file, pattern, replacement string }{
		{"deploy/release/project.json", `"license": ".*"`, `"license": "SPDX"`},
		{pyproject, `(?m)^(readme = .*\n)(license = .*\n)?`, "${1}license = \"SPDX\"\n"},
		{
			"client/typescript/package.json", `(?m)^(  "description": .*\n)(  "license": .*\n)?`,
			"${1}  \"license\": \"SPDX\",\n",
		},
		{
			"client/java/pom.xml", `(?m)^(  <description>.*\n)(  <licenses>.*\n)?`,
			"${1}  <licenses><license><name>SPDX</name></license></licenses>\n",
		},
		{"README.md", `(\n+Licence: .*)?\n*\z`, "\n\nLicence: [SPDX](LICENSE).\n"}, // the last line
	} {
		if files[e.file] == nil {
			files[e.file], err = os.ReadFile(filepath.Join(root, e.file))
			if err != nil {
				return err
			}
		}

		pattern := regexp.MustCompile(e.pattern)
		if !pattern.Match(files[e.file]) {
			return fmt.Errorf("nothing in %s matches %s. Update deploy/release/setlicense", e.file, e.pattern)
		}
		files[e.file] = pattern.ReplaceAll(files[e.file], []byte(strings.ReplaceAll(e.replacement, "SPDX", spdx)))
	}

	for name, data := range files {
		if err := os.WriteFile(filepath.Join(root, name), data, 0o644); err != nil {
			return err
		}
	}
	return nil
}
