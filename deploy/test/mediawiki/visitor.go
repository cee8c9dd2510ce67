package mediawiki

// This file is the wiki's HTTP client.

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"time"
)

// visitor is a browser with its session.
type visitor struct {
	client  http.Client
	address string
	name    string // as histories show it
	token   string // that edits need
}

// answer has the fields that we read from any answer of the API.
type answer struct {
	Error       *struct{ Info string }
	Login, Edit struct{ Result string }
	Query       struct {
		Tokens                  struct{ LoginToken, CSRFToken string }
		CategoryMembers, Search []struct{ Title string }
	}
}

// newVisitor returns an anonymous visitor.
func newVisitor(address string) *visitor {
	return &visitor{client: http.Client{Timeout: 2 * time.Minute}, address: address, name: "127.0.0.1", token: `+\`}
}

func (v *visitor) logIn(name string) error {
	jar, err := cookiejar.New(nil)
	if err != nil {
		return err
	}
	v.client.Jar = jar
	a, err := v.call("query", url.Values{"meta": {"tokens"}, "type": {"login"}})
	if err != nil {
		return err
	}
	a, err = v.call("login", url.Values{"lgname": {name}, "lgpassword": {password}, "lgtoken": {a.Query.Tokens.LoginToken}})
	if err != nil {
		return err
	}
	if a.Login.Result != "Success" {
		return fmt.Errorf("log in as %s: %s", name, a.Login.Result)
	}
	a, err = v.call("query", url.Values{"meta": {"tokens"}})
	if err != nil {
		return err
	}
	v.name, v.token = name, a.Query.Tokens.CSRFToken
	return nil
}

func (v *visitor) call(action string, form url.Values) (answer, error) {
	var a answer
	form.Set("action", action)
	response, err := v.client.PostForm("http://"+v.address+"/api.php?format=json", form)
	if err != nil {
		return a, err
	}
	defer response.Body.Close()
	if err := json.NewDecoder(response.Body).Decode(&a); err != nil {
		return a, fmt.Errorf("%s: %s: %w", action, response.Status, err)
	}
	if a.Error != nil {
		return a, fmt.Errorf("%s: %s", action, a.Error.Info)
	}
	return a, nil
}

// read returns the HTML of an article, or of the page that says that there is none.
func (v *visitor) read(title string) (string, error) {
	response, err := v.client.Get("http://" + v.address + "/index.php?action=view&title=" + url.QueryEscape(title))
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	if err != nil {
		return "", err
	}
	if response.StatusCode != http.StatusOK && response.StatusCode != http.StatusNotFound {
		return "", fmt.Errorf("read %s: %s: %.4000s", title, response.Status, page)
	}
	return string(page), nil
}

// appendTo adds text to an article, or creates one.
func (v *visitor) appendTo(title, text, summary string) error {
	a, err := v.call("edit", url.Values{"title": {title}, "appendtext": {text}, "summary": {summary}, "token": {v.token}})
	if err != nil {
		return fmt.Errorf("%s: %w", title, err)
	}
	if a.Edit.Result != "Success" {
		return fmt.Errorf("edit %s: %s", title, a.Edit.Result)
	}
	return nil
}
