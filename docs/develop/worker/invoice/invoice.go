// Package invoice is the work of the example: it files one invoice for each order. Replace it with your own.
package invoice

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
)

// ErrMalformed means that no retry can help.
var ErrMalformed = errors.New("not an order")

// An Order is the body of a message.
type Order struct {
	ID       string `json:"id"`
	Customer string `json:"customer"`
}

var fileName = regexp.MustCompile(`^[\w-]+$`)

// Write files the invoice of an order in its customer's folder, and fails while that folder is missing.
//
// A message can arrive twice, so the file is named after the order: a repeat writes the same file again.
// In a database, a unique key does the same.
func Write(body []byte) error {
	var order Order
	if json.Unmarshal(body, &order) != nil || !fileName.MatchString(order.ID) || !fileName.MatchString(order.Customer) {
		return ErrMalformed
	}

	file, err := os.Create(filepath.Join("invoices", order.Customer, order.ID))
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(file, "Invoice for order %s\n", order.ID)
	// The caller acknowledges the message next, so the result must be on disk first.
	return errors.Join(err, file.Sync(), file.Close())
}
