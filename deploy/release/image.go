package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// dockerfile describes the image. The release follows it without Docker, so that both images are the same.
const dockerfile = "deploy/Dockerfile"

// image returns a container image for docker load. Its name is chorale:VERSION.
func image(p *project, b *binary) (file, error) {
	text, err := p.read(dockerfile)
	if err != nil {
		return file{}, err
	}
	config, files, err := parseDockerfile(string(text), b.data)
	if err != nil {
		return file{}, fmt.Errorf("%s: %w", dockerfile, err)
	}
	legal, err := p.legalFiles(b)
	if err != nil {
		return file{}, err
	}

	config.Labels = map[string]string{
		"org.opencontainers.image.title":       "Chorale",
		"org.opencontainers.image.description": summary,
		"org.opencontainers.image.version":     p.version,
		"org.opencontainers.image.revision":    p.commit,
		"org.opencontainers.image.licenses":    p.spdx(),
	}
	if p.public() {
		config.Labels["org.opencontainers.image.source"] = p.homepage()
	}

	contents, err := tarFiles("", append(files, legal...), p.time)
	if err != nil {
		return file{}, err
	}
	compressed := compress(contents)
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(compressed)), nil
	})
	if err != nil {
		return file{}, err
	}

	created := v1.Time{Time: p.time}
	img, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: b.os, Architecture: b.arch, Created: created, Config: config, RootFS: v1.RootFS{Type: "layers"},
	})
	if err != nil {
		return file{}, err
	}
	img, err = mutate.Append(img, mutate.Addendum{Layer: layer, History: v1.History{Created: created}})
	if err != nil {
		return file{}, err
	}

	tag, err := name.NewTag("chorale:" + p.version)
	if err != nil {
		return file{}, err
	}
	var buf bytes.Buffer
	err = tarball.Write(tag, img, &buf)
	return file{name: p.fileName(b, ".image.tar"), data: buf.Bytes()}, err
}

// parseDockerfile returns the settings and the files of an image. It knows only the instructions that the project
// uses, and refuses all others.
func parseDockerfile(text string, program []byte) (v1.Config, []file, error) {
	c := v1.Config{Volumes: map[string]struct{}{}, ExposedPorts: map[string]struct{}{}}
	var files []file
	for line := range strings.Lines(strings.ReplaceAll(text, "\\\n", " ")) {
		line = strings.TrimSpace(line)
		instruction, rest, _ := strings.Cut(line, " ")
		words := strings.Fields(rest)

		var err error
		switch {
		case line == "", line[0] == '#', line == "FROM scratch":
		case instruction == "ENTRYPOINT":
			err = json.Unmarshal([]byte(rest), &c.Entrypoint)
		case instruction == "CMD":
			err = json.Unmarshal([]byte(rest), &c.Cmd)
		case instruction == "HEALTHCHECK":
			c.Healthcheck, err = parseHealthcheck(rest)
		case strings.ContainsAny(rest, `"'$`):
			err = errors.New("make release doesn't support quotes and variables here")
		case instruction == "COPY":
			var f file
			f, err = parseCopy(words, program)
			files = append(files, f)
		case instruction == "USER":
			c.User = rest
		case instruction == "STOPSIGNAL":
			c.StopSignal = rest
		case instruction == "ENV":
			c.Env = append(c.Env, words...)
		case instruction == "VOLUME":
			for _, dir := range words {
				c.Volumes[dir] = struct{}{}
			}
		case instruction == "EXPOSE":
			for _, port := range words {
				if !strings.Contains(port, "/") {
					port += "/tcp"
				}
				c.ExposedPorts[port] = struct{}{}
			}
		default:
			err = errors.New("make release doesn't support this instruction. Add it to parseDockerfile")
		}
		if err != nil {
			return c, nil, fmt.Errorf("%s: %w", line, err)
		}
	}
	return c, files, nil
}

// parseCopy knows the two sources that make image prepares: the program, and an empty directory.
func parseCopy(words []string, program []byte) (file, error) {
	f := file{mode: 0o755}
	if len(words) == 3 {
		if _, err := fmt.Sscanf(words[0], "--chown=%d:%d", &f.uid, &f.gid); err != nil {
			return f, fmt.Errorf("expected --chown=UID:GID: %w", err)
		}
		words = words[1:]
	}

	switch {
	case len(words) == 2 && words[0] == "chorale":
		f.name, f.data = strings.Trim(words[1], "/"), program
	case len(words) == 2 && words[0] == "data":
		f.name = strings.Trim(words[1], "/") + "/"
	default:
		return f, errors.New("make release can only copy chorale and data")
	}
	return f, nil
}

func parseHealthcheck(text string) (*v1.HealthConfig, error) {
	var h v1.HealthConfig
	flags := flag.NewFlagSet("HEALTHCHECK", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	flags.DurationVar(&h.Interval, "interval", 0, "")
	flags.DurationVar(&h.Timeout, "timeout", 0, "")
	flags.DurationVar(&h.StartPeriod, "start-period", 0, "")
	flags.IntVar(&h.Retries, "retries", 0, "")

	options, command, _ := strings.Cut(text, "CMD ")
	if err := flags.Parse(strings.Fields(options)); err != nil {
		return nil, err
	}
	err := json.Unmarshal([]byte(command), &h.Test)
	h.Test = append([]string{"CMD"}, h.Test...)
	return &h, err
}
