// Writes and reads through the Go clients that openapi-generator has made for a gateway and a node, and decodes the
// answers that use_client.py has recorded. Its arguments are their URLs, and QUIPU_TOKEN has the gateway's token.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"reflect"

	"clients/gateway"
	"clients/node"
)

const key = "go a//../b+é"

func check(holds bool, details ...any) {
	if !holds {
		log.Panicln(details...)
	}
}

func must[T any](result T, _ any, err error) T {
	check(err == nil, err)
	return result
}

// models returns the types that the client's operations return, by their names.
func models(client *gateway.APIClient) map[string]reflect.Type {
	found := map[string]reflect.Type{}
	for _, api := range reflect.VisibleFields(reflect.TypeOf(*client)) {
		for index := range api.Type.NumMethod() {
			method := api.Type.Method(index).Type
			if method.NumOut() == 3 && method.Out(0).Kind() == reflect.Pointer {
				found[method.Out(0).Elem().Name()] = method.Out(0).Elem()
			}
		}
	}
	return found
}

// A Go model refuses an unknown field, so this finds every field that the description lacks.
func decodeAnswers(client *gateway.APIClient) {
	file, err := os.Open("answers.jsonl")
	check(err == nil, err)
	types := models(client)
	for answers := json.NewDecoder(file); answers.More(); {
		var answer struct {
			Model string
			Body  json.RawMessage
		}
		check(answers.Decode(&answer) == nil && types[answer.Model] != nil, answer.Model)
		err := json.Unmarshal(answer.Body, reflect.New(types[answer.Model]).Interface())
		check(err == nil, answer.Model, err, string(answer.Body))
	}
}

func useGateway(url string) string {
	settings := gateway.NewConfiguration()
	settings.Servers = gateway.ServerConfigurations{{URL: url}}
	client := gateway.NewAPIClient(settings)
	ctx := context.WithValue(context.Background(), gateway.ContextAccessToken, os.Getenv("QUIPU_TOKEN"))

	value := gateway.StringAsText(gateway.PtrString("hello"))
	put := client.WritesAPI.PutValue(ctx, "local", "-").ExactKey(key).PutRequest(*gateway.NewPutRequest(value))
	written := must(put.IdempotencyKey("go").Execute())
	check(must(put.IdempotencyKey("go").Execute()).GetId() == written.GetId(), "a repeat is a new transaction")
	found := must(client.StateAPI.GetState(ctx, "local", "-").ExactKey(key).Execute())
	check(*found.Key.String == key && *found.Value.String == "hello", found)

	payment := gateway.NewPaymentRequest("999", "EUR", "client/b")
	payment.SetNamespace("cash")
	payment.SetFrom("client/a")
	_, _, err := client.WritesAPI.Pay(ctx).PaymentRequest(*payment).Execute()
	var failure *gateway.GenericOpenAPIError
	check(errors.As(err, &failure), err)
	refusal, _ := failure.Model().(gateway.Refusal)
	check(refusal.Code == "insufficient_funds", err, string(failure.Body()))

	decodeAnswers(client)
	return written.GetId()
}

func useNode(url, id string) {
	settings := node.NewConfiguration()
	settings.Servers = node.ServerConfigurations{{URL: url}}
	client := node.NewAPIClient(settings)
	ctx := context.Background()
	history := must(client.StateAPI.GetHistory(ctx, "local", "-").ExactKey(key).Execute())
	check(len(history.Entries) == 1 && history.Entries[0].GetId() == id, history)
	transaction := must(client.TransactionsAPI.GetTransaction(ctx, id).Execute())
	check(len(transaction.Operations) == 1, transaction)
}

func main() {
	useNode(os.Args[2], useGateway(os.Args[1]))
}
