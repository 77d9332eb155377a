package main

import (
	"errors"
	"fmt"
	"io"

	"chorale/client"

	"github.com/parquet-go/parquet-go"
)

// This file reads Parquet for "chorale import".

const (
	// parquetMagic begins and ends a Parquet file.
	parquetMagic = "PAR1"
	// rowsPerRead is small, because each row can have 16 MiB.
	rowsPerRead = 16
)

// parquetContent has the columns that an import reads, except for the time.
type parquetContent struct {
	Topic         string          `parquet:"topic,dict"`
	Headers       []parquetHeader `parquet:"headers,list"`
	Payload       *string         `parquet:"payload,optional"`
	PayloadBinary []byte          `parquet:"payload_binary,optional"`
}

type parquetHeader struct {
	Key         *string `parquet:"key,optional"`
	KeyBinary   []byte  `parquet:"key_binary,optional"`
	Value       *string `parquet:"value,optional"`
	ValueBinary []byte  `parquet:"value_binary,optional"`
}

// parquetEntries reads a Parquet file. It needs the column topic, and payload or payload_binary.
func parquetEntries(r io.ReaderAt, size int64) entries {
	return func(yield func(entry, error) bool) {
		var rows *parquet.GenericReader[parquetContent]
		var times parquetTimes
		err := guarded(func() error {
			file, err := openParquet(r, size)
			if err != nil {
				return err
			}
			rows = parquet.NewGenericReader[parquetContent](file)
			times, err = openParquetTimes(file)
			return err
		})

		for number := uint64(0); err == nil; {
			batch := make([]parquetContent, rowsPerRead)
			var batchTimes []string // one for each row that was read
			err = guarded(func() error {
				n, err := rows.Read(batch)
				for range n {
					at, err := times.next()
					if err != nil {
						return err
					}
					batchTimes = append(batchTimes, at)
				}
				return err
			})

			for i, at := range batchTimes {
				number++
				m, bad := batch[i].decode()
				if !yield(entry{m, number, at}, malformed(number, bad)) {
					return
				}
			}
			if err == io.EOF && int64(number) == rows.NumRows() {
				return
			}
		}
		yield(entry{}, fmt.Errorf("can't read the Parquet file: %w", err))
	}
}

func openParquet(r io.ReaderAt, size int64) (*parquet.File, error) {
	file, err := parquet.OpenFile(r, size, parquet.SkipPageIndex(true), parquet.SkipBloomFilters(true))
	if err != nil {
		return nil, err
	}

	has := func(path ...string) bool {
		column, ok := file.Schema().Lookup(path...)
		return ok && column.Node.Type().Kind() == parquet.ByteArray
	}
	if !has("topic") || (!has("payload") && !has("payload_binary")) {
		return nil, errors.New("it needs the text columns topic and payload: see chorale export --help")
	}

	hasKeys := has("headers", "list", "element", "key") || has("headers", "list", "element", "key_binary")
	if file.Root().Column("headers") != nil && !hasKeys { // the library would read them as empty
		return nil, errors.New("its headers must be a standard list of structs with key and value: " +
			"convert the column, or leave it out")
	}
	return file, nil
}

// guarded turns a panic into an error. The Parquet library panics if a file's columns have unexpected types.
func guarded(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
	}()
	return f()
}

func (row *parquetContent) decode() (client.Message, error) {
	j := jsonMessage{Topic: row.Topic, Payload: row.Payload, PayloadBase64: row.PayloadBinary}
	for _, h := range row.Headers {
		j.Headers = append(j.Headers, jsonHeader{h.Key, h.KeyBinary, h.Value, h.ValueBinary})
	}
	return j.decode()
}
