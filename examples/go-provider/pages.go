package main

import (
	"context"
	"errors"
	"fmt"
	"html/template"
	"log"
	"net/http"
	"strings"

	jeton "github.com/jeton-store/jeton/packages/go"
	"github.com/jeton-store/jeton/packages/go/opstorage"
)

// pages serves the login and consent pages.
type pages struct {
	storage *opstorage.Storage
	// callback returns the URL to redirect to after the login.
	callback func(ctx context.Context, request string) string
}

var page = template.Must(template.New("").Parse(`<!doctype html>
<html lang="en">
<meta name="viewport" content="width=device-width">
<title>{{.Title}}</title>
<style>
body { font: 1rem system-ui; max-width: 20rem; margin: 4rem auto; padding: 0 1rem }
label, button { display: block; width: 100%; margin: 1rem 0 }
input { font: inherit; width: 100%; box-sizing: border-box; padding: .5rem }
button { font: inherit; padding: .6rem }
</style>
<h1>{{.Title}}</h1>
<p role="status">{{.Message}}</p>
{{if .Form}}<form method="post">
<input type="hidden" name="request" value="{{.Request}}">
{{if .Device}}<label>Code on the device <input name="user_code" value="{{.Code}}" required></label>{{end}}
<label>Name <input name="name" autocomplete="username" required autofocus></label>
<label>Password <input name="password" type="password" autocomplete="current-password" required></label>
<button>{{if .Device}}Allow access{{else}}Log in{{end}}</button>
</form>{{end}}
`))

type content struct {
	Title, Message, Request, Code string
	Form, Device                  bool
}

func show(w http.ResponseWriter, status int, it content) {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	if err := page.Execute(w, it); err != nil {
		log.Print(err)
	}
}

// showOutage writes an error response and returns true if err is a server-side failure.
func showOutage(w http.ResponseWriter, err error) bool {
	_, isOutage := errors.AsType[*jeton.Error](err)
	if isOutage {
		log.Print(err)
		show(w, http.StatusServiceUnavailable, content{Title: "Not available", Message: "Please try again in a moment."})
	}
	return isOutage
}

func (p pages) login(w http.ResponseWriter, r *http.Request) {
	// Load the request before checking the password, so that a concurrent logout also ends this login.
	request, err := p.storage.Request(r.Context(), r.FormValue("request"))
	if showOutage(w, err) {
		return
	}
	if err != nil {
		log.Print(err)
		show(w, http.StatusBadRequest, content{Title: "Log in", Message: "This login has ended. Please start again."})
		return
	}
	it := content{Title: "Log in", Message: "to " + request.Asked.ClientID, Request: request.ID, Form: true}
	if r.Method != http.MethodPost {
		show(w, http.StatusOK, it)
		return
	}
	name := r.PostFormValue("name")
	if !authenticate(name, r.PostFormValue("password")) {
		it.Message = "The name or the password is wrong."
		show(w, http.StatusUnauthorized, it)
		return
	}
	if err := p.storage.ApproveBrowser(w, r, request, opstorage.Login{Subject: name, Methods: []string{"pwd"}}); err != nil {
		log.Print(err)
		it.Message = "The login could not be stored. Please try again."
		show(w, http.StatusServiceUnavailable, it)
		return
	}
	http.Redirect(w, r, p.callback(r.Context(), request.ID), http.StatusSeeOther)
}

// device asks for the code that a device shows. A real provider also limits how often a caller may guess one.
func (p pages) device(w http.ResponseWriter, r *http.Request) {
	it := content{Title: "Connect a device", Code: r.FormValue("user_code"), Form: true, Device: true}
	if it.Code == "" {
		show(w, http.StatusOK, it)
		return
	}
	device, err := p.storage.Device(r.Context(), it.Code)
	if showOutage(w, err) {
		return
	}
	if err != nil {
		it.Message = "No device waits with this code."
		show(w, http.StatusNotFound, it)
		return
	}
	it.Message = fmt.Sprintf("%s asks for access: %s.", device.Client, strings.Join(device.Scopes, ", "))
	if r.Method != http.MethodPost {
		show(w, http.StatusOK, it)
		return
	}
	name := r.PostFormValue("name")
	if !authenticate(name, r.PostFormValue("password")) {
		it.Message = "The name or the password is wrong."
		show(w, http.StatusUnauthorized, it)
		return
	}
	if err := p.storage.AnswerDevice(r.Context(), device, &opstorage.Login{Subject: name, Methods: []string{"pwd"}}); err != nil {
		log.Print(err)
		it.Message = "The answer could not be stored. Please try again."
		show(w, http.StatusServiceUnavailable, it)
		return
	}
	show(w, http.StatusOK, content{Title: "Connected", Message: "Continue on the device."})
}
