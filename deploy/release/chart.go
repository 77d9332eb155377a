package main

import (
	"fmt"
	"regexp"
	"slices"
)

const chartDir = "deploy/helm/chorale"

// chart returns the Helm chart as helm package would write it, with the version of the release.
// It packs the files that git tracks, with the commit's time. So a release needs no helm, and is reproducible.
func chart(p *project) (file, error) {
	files, err := p.tracked(chartDir)
	if err != nil {
		return file{}, err
	}

	i := slices.IndexFunc(files, func(f file) bool { return f.name == "Chart.yaml" })
	if i < 0 {
		return file{}, fmt.Errorf("%s has no Chart.yaml", chartDir)
	}
	versions := regexp.MustCompile(`(?m)^(version|appVersion):.*$`)
	files[i].data = versions.ReplaceAll(files[i].data, []byte(`$1: "`+p.version+`"`))

	license, err := p.licenseFile()
	if err != nil {
		return file{}, err
	}
	data, err := tarFiles("chorale/", append(files, license), p.time)
	return file{name: "chorale-" + p.version + ".tgz", data: compress(data)}, err
}
