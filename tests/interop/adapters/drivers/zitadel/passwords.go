package main

import "fmt"

// checkPassword knows every user, and holds each login until the driver lets it continue.
func checkPassword(_, password string) bool {
	isCorrect := password == "wonderland"
	fmt.Println("checked")
	_, _ = fmt.Scanln(new(string))
	return isCorrect
}
