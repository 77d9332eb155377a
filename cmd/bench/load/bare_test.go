package load

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"

	"chorale/api"
	"chorale/internal/message"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/proto"
)

// recoverBare is like recoverInGo, but uses HTTP/2 without gRPC. It takes a third of the processor time.
func recoverBare(address, filter string) io.Closer {
	conn := sure(net.Dial("tcp", address))
	w := bufio.NewWriterSize(conn, 512)
	frames := http2.NewFramer(w, conn)
	frames.SetReuseFrames()
	sure(w.WriteString(http2.ClientPreface))
	sure(0, frames.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 8 << 20}))
	sure(0, w.Flush())
	var unread []byte // gRPC puts a flag and a length of four bytes before each response
	for n := missed; n > 0; {
		switch f := sure(frames.ReadFrame()).(type) {
		case *http2.SettingsFrame:
			if !f.IsAck() {
				sure(0, frames.WriteSettingsAck())
				sure(0, frames.WriteWindowUpdate(0, 16<<20))
				writeSubscribe(frames, filter)
				sure(0, w.Flush())
			}
		case *http2.HeadersFrame:
			if f.StreamEnded() {
				panic(fmt.Sprintf("the subscription to %s has ended", filter))
			}
		case *http2.DataFrame:
			unread = append(unread, f.Data()...)
			for len(unread) >= 5 && len(unread) >= 5+int(binary.BigEndian.Uint32(unread[1:])) {
				end, r := 5+binary.BigEndian.Uint32(unread[1:]), new(api.SubscribeResponse)
				sure(0, proto.Unmarshal(unread[5:end], r))
				for record := range message.Records(r.Records) {
					sure(0, record.Check())
					n--
				}
				unread = unread[end:]
			}
		}
	}
	return conn
}

func writeSubscribe(frames *http2.Framer, filter string) {
	var headers bytes.Buffer
	fields := hpack.NewEncoder(&headers)
	for _, h := range [][2]string{
		{":method", "POST"}, {":scheme", "http"}, {":path", api.Stream_Subscribe_FullMethodName}, {":authority", "node"},
		{"content-type", "application/grpc"}, {"te", "trailers"},
	} {
		sure(0, fields.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]}))
	}
	sure(0, frames.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: headers.Bytes(), EndHeaders: true}))
	request := sure(proto.Marshal(&api.SubscribeRequest{
		Filters: []string{filter}, Start: &api.SubscribeRequest_AfterSeq{}, StallAfterMillis: 10_000,
	}))
	sure(0, frames.WriteData(1, true, append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(request))), request...)))
}
