// Example writes, pays and watches through a Quipu gateway, with the standard library alone. See docs/gateway.md.
package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
)

const usage = `usage: go run example.go put NAMESPACE KEY VALUE
       go run example.go pay NAMESPACE ID AMOUNT ASSET FROM TO
       go run example.go watch NAMESPACE [LAST-EVENT-ID]
Set QUIPU_GATEWAY to the gateway's URL, and QUIPU_TOKEN to your token.`

const (
	maxSends = 30
	// Longer than the gateway waits for the ledger, and than the interval between a stream's keep-alives.
	timeout = 45 * time.Second
)

// errRefused marks an error that a retry would not change. After a lost answer, a 401 or 403 does not show that the
// write has failed: restore your access, and repeat it with the same key.
var errRefused = errors.New("refused")

type gateway struct {
	url, token string
}

type payment struct {
	Namespace string `json:"namespace"`
	ID        string `json:"id"`
	Amount    string `json:"amount"`
	Asset     string `json:"asset"`
	From      string `json:"from"`
	To        string `json:"to"`
}

// put sets a key, and returns the outcome as JSON.
func (g gateway) put(namespace, key, value string) ([]byte, error) {
	// The key is in the query, because a proxy may merge the slashes of a path.
	path := "/v1/state/" + url.PathEscape(namespace) + "/-?exact_key=" + url.QueryEscape(key)
	return g.write(http.MethodPut, path, map[string]string{"value": value})
}

// pay pays at most once for an ID, however often it is called. Take the ID from your own records, so that it is the
// same after a crash, a refusal or an unknown outcome.
func (g gateway) pay(p payment) ([]byte, error) {
	return g.write(http.MethodPost, "/v1/payments", p)
}

// write makes one attempt: it sends the same request with the same key until its outcome is known. Each attempt has a
// new key, because the gateway replays a refusal for the old one.
func (g gateway) write(method, path string, request any) ([]byte, error) {
	random := make([]byte, 16)
	if _, err := rand.Read(random); err != nil {
		return nil, err
	}
	idempotencyKey := hex.EncodeToString(random)
	body, err := json.Marshal(request)
	if err != nil {
		return nil, err
	}
	header := http.Header{"Content-Type": {"application/json"}, "Idempotency-Key": {idempotencyKey}}
	try := func() ([]byte, error) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		response, err := g.send(ctx, method, path, header, body)
		if err != nil {
			return nil, err
		}
		defer response.Close()
		return io.ReadAll(response)
	}
	for sent := 0; sent < maxSends; sent++ {
		outcome, err := try()
		if err == nil || errors.Is(err, errRefused) {
			return outcome, err
		}
		pause(err)
	}
	return nil, fmt.Errorf("outcome unknown: repeat the request with the idempotency key %s", idempotencyKey)
}

// watch passes the id and the JSON of each applied transaction after the event lastID to handle, until it is refused.
func (g gateway) watch(namespace, lastID string, handle func(id, data string)) (err error) {
	path := "/v1/events?only=transactions&status=applied&namespace=" + url.QueryEscape(namespace)
	for {
		if lastID, err = g.follow(path, lastID, handle); errors.Is(err, errRefused) {
			return err
		}
		pause(err)
	}
}

// follow reads one stream until it ends or falls silent, and returns the id after which to resume.
func (g gateway) follow(path, lastID string, handle func(id, data string)) (string, error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	silence := time.AfterFunc(timeout, cancel)
	defer silence.Stop()
	stream, err := g.send(ctx, http.MethodGet, path, http.Header{"Last-Event-Id": {lastID}}, nil)
	if err != nil {
		return lastID, err
	}
	defer stream.Close()
	lines, id, data := bufio.NewReader(stream), lastID, ""
	for {
		line, err := lines.ReadString('\n')
		if err != nil {
			return lastID, err
		}
		silence.Reset(timeout)
		switch field, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), ": "); {
		case field == "id":
			id = value
		case field == "data":
			data = value
		case line == "\n":
			// Only a complete event moves the position. A keep-alive has no data.
			if data != "" {
				handle(id, data)
			}
			lastID, data = id, ""
		}
	}
}

// send makes one request, and returns the body of a successful response.
func (g gateway) send(ctx context.Context, method, path string, header http.Header, body []byte) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, g.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header = header.Clone()
	request.Header.Set("Authorization", "Bearer "+g.token)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	status := response.StatusCode
	if status == http.StatusOK {
		return response.Body, nil
	}
	defer response.Body.Close()
	problem, err := io.ReadAll(response.Body)
	if err != nil || status == 408 || status == 409 || status == 429 || status >= 500 {
		return nil, fmt.Errorf("%d %s", status, problem)
	}
	return nil, fmt.Errorf("%w with %d: %s", errRefused, status, problem)
}

func pause(err error) {
	fmt.Fprintln(os.Stderr, "retrying:", err)
	time.Sleep(time.Second)
}

func main() {
	g, args, command := gateway{os.Getenv("QUIPU_GATEWAY"), os.Getenv("QUIPU_TOKEN")}, os.Args[1:], ""
	if g.url != "" && g.token != "" && len(args) > 0 {
		command = args[0]
	}
	var outcome []byte
	var err error
	switch {
	case command == "put" && len(args) == 4:
		outcome, err = g.put(args[1], args[2], args[3])
	case command == "pay" && len(args) == 7:
		outcome, err = g.pay(payment{args[1], args[2], args[3], args[4], args[5], args[6]})
	case command == "watch" && (len(args) == 2 || len(args) == 3):
		lastID := "0"
		if len(args) == 3 {
			lastID = args[2]
		}
		err = g.watch(args[1], lastID, func(id, data string) { fmt.Println(id, data) })
	default:
		fmt.Fprintln(os.Stderr, usage)
		os.Exit(2)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Printf("%s\n", outcome)
}
